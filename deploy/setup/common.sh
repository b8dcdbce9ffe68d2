# shellcheck shell=bash disable=SC2034,SC2154 # the parts of setup.sh share their variables
# Messages and small tools for the scripts that set a deployment up.

say() { printf 'setup: %s\n' "$*"; }

# refuse TEXT: ends the script before its first change.
refuse() { say "$*" >&2; say "nothing was changed" >&2; exit 2; }

# fail TEXT: ends the script after its first change.
fail() { say "$*" >&2; say "remove the cause, and run the same command again" >&2; exit 1; }

# usage: prints the first comment of the running script.
usage() { sed -n '2,/^[^#]/s/^# \{0,1\}//p' "$0"; }

# need PROGRAM...
need() {
  local program
  for program; do command -v "$program" >/dev/null || refuse "the program $program is not in PATH"; done
}

# create FILE [MODE]: writes standard input to a file, unless that file has content. An interruption leaves no half of it.
create() {
  [ ! -s "$1" ] || return 0
  { cat >"$1.new" && chmod "${2:-600}" "$1.new" && mv "$1.new" "$1"; } || fail "cannot write $1"
  say "$1: created"
}

# append FILE LINE...: adds lines to a file, whose last line may lack its end.
append() {
  if [ -s "$1" ] && [ -n "$(tail -c 1 "$1")" ]; then echo >>"$1"; fi
  printf '%s\n' "${@:2}" >>"$1"
}

# curl_login USER PASSWORD: prints a configuration of curl. Unlike a netrc file, it takes any password.
curl_login() { printf 'header = "Authorization: Basic %s"\nmax-time = 60\n' "$(printf %s "$1:$2" | base64 | tr -d '\n')"; }
