# shellcheck shell=bash
# Messages and checks of the two scripts for StarIntel.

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

# compose_variable NAME DEFAULT: prints a variable of StarIntel's compose file. As for Compose, the environment overrides .env.
# It refuses a value that only Compose can expand.
compose_variable() {
  local value=${!1-} line assignment="^[[:space:]]*(export[[:space:]]+)?$1[[:space:]]*[=:][[:space:]]*(.*)"
  local quoted='^("([^"]*)"|'"'([^']*)'"')'
  if [ -z "${!1+set}" ]; then
    [ -z "${COMPOSE_ENV_FILES:-}" ] || refuse "with COMPOSE_ENV_FILES, export $1, or an empty $1 for its default"
    while IFS= read -r line || [ -n "$line" ]; do
      [[ ${line#$'\xef\xbb\xbf'} =~ $assignment ]] || continue
      value=${BASH_REMATCH[2]}
      if [[ $value =~ $quoted ]]; then value=${BASH_REMATCH[2]}${BASH_REMATCH[3]}; else value=$(sed -E 's/(^|[[:space:]]+)#.*//; s/[[:space:]]+$//' <<<"$value"); fi
    done < <(cat .env 2>/dev/null)
    value=${value//\$\{HOME\}/$HOME}
    [[ $value != *[\$\\]* ]] || refuse "$1 in .env has a \$ or a backslash, which this script does not expand; export its value"
  fi
  value=${value/#\~\//$HOME/}
  printf %s "${value:-$2}"
}
