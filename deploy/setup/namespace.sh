# shellcheck shell=bash disable=SC2034,SC2154 # the parts of setup.sh share their variables
# Creates a namespace only once: in a Valkey that has lost its data, `init` would give out the same tokens again.

# create_namespace NAME: the file "namespaces" remembers it for a deployment without a registry.
create_namespace() {
  local -x FENCERIDER_NAMESPACE=$1
  if fencerider quarantine list --env-file "$env_file" >/dev/null 2>"$scratch/error"; then
    say "namespace $1: unchanged"
  elif grep -qsxF "$1" "$dir/namespaces" || { [ -n "$couchdb" ] && registry_knows "$1"; }; then
    cat "$scratch/error" >&2
    fail "the namespace $1 has existed, so the script does not create it. If Valkey has lost it, run:" \
      "FENCERIDER_NAMESPACE=$1 fencerider recover --env-file ${env_file@Q} --reason lost"
  else
    fencerider init --env-file "$env_file" --epoch "$epoch" | sed 's/^/setup: /' || fail "the namespace $1 was not created"
  fi
  grep -qsxF "$1" "$dir/namespaces" || append "$dir/namespaces" "$1"
}
