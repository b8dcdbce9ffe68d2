# shellcheck shell=bash disable=SC2034,SC2154 # the parts of setup.sh share their variables
# Passwords and the operator's API key. Secrets go only through files, pipes and the shell's builtins.

random_secret() { od -An -vN32 -tx1 /dev/urandom | tr -d ' \n'; }

# admin_password SERVER USER FILE: prints the first line of a file. Without a file, it asks.
admin_password() {
  local line=''
  if [ -n "$3" ]; then
    [[ -r $3 && ! -d $3 ]] || refuse "cannot read the file of --${1,,}-password-file"
    IFS= read -r line <"$3" || true
  else
    # A repetition asks fewer questions, so the lines of a pipe could reach the wrong server.
    [ -t 0 ] || refuse "without a terminal, name --${1,,}-password-file"
    IFS= read -rs -t 300 -p "Password of $2 at $1: " line || refuse "no password was typed within 5 minutes"
    echo >&2
  fi
  printf %s "${line%$'\r'}"
}

check_secrets() {
  local file
  for file in "$dir"/{valkey,couchdb,amqp}-password; do
    [ -e "$file" ] || continue
    [[ -f $file && -r $file ]] || refuse "cannot read $file"
    [ "$(tr -dc '\000-\037' <"$file" | wc -c)" = 0 ] || refuse "$file has a line end or another control character; write it with printf %s"
  done
  ! grep -qs '["\]' "$dir/couchdb-password" || refuse "$dir/couchdb-password must have no double quote and no backslash"
}

# refuse_other_password SERVER USER FILE: a new password would lock running sidecars out.
refuse_other_password() {
  refuse "$1 has the user $2, and $dir/$3 does not have its password. Copy that file from the first setup, or choose another --user"
}

create_secrets() {
  local name
  for name in valkey-password ${couchdb:+couchdb-password} ${rabbitmq:+amqp-password} pepper; do
    create "$dir/$name" < <(random_secret)
  done
}

create_operator_key() {
  local keys key
  keys=$(setting API_KEYS_FILE)
  if [ -z "$keys" ]; then
    say "no API key was created, since $env_file has no file for it; put yours into $dir/operator.env"
  elif [ ! -s "$keys" ] || ! grep -qsE 'API_KEY(_FILE)?=.' "$dir/operator.env"; then
    key=$(fencerider key create --env-file "$env_file" --principal operator --client shell \
      --may targets:force-release --allow '*:*:*:*' 2>"$scratch/error") ||
      fail "cannot create the operator's API key: $(<"$scratch/error")"
    append "$dir/operator.env" "FENCERIDER_API_KEY=$key"
    say "$dir/operator.env: added the operator's API key, and its hash to $keys"
  fi
}

create_operator_shell() {
  create "$dir/operator.sh" <<EOF
# Read this file with a dot. Commands in that shell then have this deployment's settings. Only two commands get the
# operator's API key, since a request with an API key lacks the sidecar's defaults, such as its tenant.
fencerider() {
  local run=(command fencerider --env-file ${env_file@Q})
  case "\${1:-} \${2:-}" in
    'dev '* | 'exec '* | 'follow '* | 'run '*) command fencerider "\$@" ;;
    'lease force-release' | 'lease revoke') "\${run[@]}" --env-file ${dir@Q}/operator.env "\$@" ;;
    *) "\${run[@]}" "\$@" ;;
  esac
}
${rabbitmq:+export RABBITMQCTL=${rabbitmqctl@Q} VHOST=${vhost:-/} # for dead-letters.sh}
EOF
}
