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
