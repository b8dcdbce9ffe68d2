# shellcheck shell=bash disable=SC2034,SC2154 # the parts of setup.sh share their variables
# The env file and the policy. The script only adds settings that the file lacks.

new_names=() new_lines=()

check_directory() {
  local existing=$dir
  [[ $dir != *[[:cntrl:]]* ]] || refuse "the name of the directory has a control character"
  while [ ! -e "$existing" ]; do existing=$(dirname "$existing"); done
  [[ -d $existing && -w $existing ]] || refuse "$existing is no directory that this user may write"
  [[ ! -e $env_file || -f $env_file && -r $env_file && -w $env_file ]] || refuse "this user may not change $env_file"
}

# env_line NAME VALUE
env_line() {
  if [[ $2 =~ ^[A-Za-z0-9_./:@,-]+$ ]]; then
    echo "FENCERIDER_$1=$2"
  else
    printf 'FENCERIDER_%s="%s"\n' "$1" "$(printf %s "$2" | sed 's/[\\"$]/\\&/g')"
  fi
}

# planned NAME: succeeds if the draft of the env file has a setting, with or without _FILE.
planned() { grep -qE "^[[:space:]]*(export[[:space:]]+)?FENCERIDER_${1%_FILE}(_FILE)?[[:space:]]*=" "$scratch/draft"; }

# plan NAME VALUE [VALUE_IN_THE_DRAFT]
plan() {
  ! planned "$1" || return 0
  new_names+=("FENCERIDER_$1") new_lines+=("$(env_line "$1" "$2")")
  append "$scratch/draft" "$(env_line "$1" "${3:-$2}")"
}

# plan_secret NAME FILE: the draft names a stand-in for a file that does not exist yet.
plan_secret() {
  if [ -s "$dir/$2" ]; then plan "$1" "$dir/$2"; else plan "$1" "$dir/$2" "$scratch/stand-in"; fi
}

# setting NAME: prints the value that will be in force.
setting() { sed -n "s/^FENCERIDER_$1=//p" "$scratch/in-force"; }

# plan_settings writes a draft of the env file, and lets the binary check it.
plan_settings() {
  local pair login=${user:-fencerider} couch=REGISTRY
  touch "$scratch/draft"
  [ ! -e "$env_file" ] || cat "$env_file" >"$scratch/draft"
  random_secret >"$scratch/stand-in"
  for pair in "${own_settings[@]}"; do plan "${pair%%=*}" "${pair#*=}"; done
  plan VALKEY_URL "valkey://$login@$valkey"
  plan_secret VALKEY_PASSWORD_FILE valkey-password
  if [ ${#databases[@]} != 0 ] || planned COUCHDB_URL; then couch=COUCHDB; fi
  # A server that the file already names keeps the defaults of its other settings, too.
  if [ -z "$couchdb" ]; then
    planned ${couch}_URL || plan REGISTRY trust-store
  elif ! planned ${couch}_URL; then
    plan ${couch}_URL "http://$login@$couchdb"
    plan_secret ${couch}_PASSWORD_FILE couchdb-password
    [ $couch = REGISTRY ] || { plan COUCH_LOGIN sidecar; plan COUCH_LISTEN 127.0.0.1:5985; }
  fi
  if [ -n "$rabbitmq" ] && ! planned AMQP_URL; then
    plan AMQP_URL "amqp://$login@$rabbitmq${vhost:+/$vhost}"
    plan_secret AMQP_PASSWORD_FILE amqp-password
    plan AMQP_LOGIN sidecar
    plan AMQP_LISTEN 127.0.0.1:5673
  fi
  [ -s "$env_file" ] || { plan SOCKET_DIR "$dir/run"; plan JOB_TIMEOUT 15m; }
  [ -z "$policy" ] || plan POLICY_FILE "$dir/policy.yaml"
  plan API_KEYS_FILE "$dir/keys.json"
  plan_secret API_PEPPER_FILE pepper
  [ "$audit" = false ] || plan AUDIT_FILE "$dir/audit.jsonl"

  fencerider config --env-file "$scratch/draft" >"$scratch/in-force" ||
    refuse "the settings from --set, the environment and $env_file are not valid"
  [ "$(setting SOCKET_DIR | wc -c)" -le 88 ] ||
    refuse "the directory of the sockets has more than 87 bytes; add --set FENCERIDER_SOCKET_DIR=SHORTER"
  valkey_user=$(user_at VALKEY_URL "$valkey")
  [ -z "$couchdb" ] || couchdb_user=$(user_at ${couch}_URL "$couchdb")
  [ -z "$rabbitmq" ] || rabbitmq_user=$(user_at AMQP_URL "$rabbitmq${vhost:+/$vhost}")
}

# user_at SETTING ADDRESS: prints the user in a server's URL. It refuses to prepare another server than the sidecars use.
user_at() {
  local name=${user:-$plain_name}
  [[ $(setting "$1") =~ ^[a-z]+://($name)@"$2"/?$ ]] ||
    refuse "FENCERIDER_$1 in $env_file or the environment does not name ${user:-USER}@$2; change one of the two"
  echo "${BASH_REMATCH[1]}"
}

check_policy() {
  local file
  policy_in_force=$(setting POLICY_FILE)
  [ -n "$policy_in_force" ] || [ ${#job_queues[@]} = 0 ] || refuse "--queue needs --policy, which gives each job its key"
  for file in "$policy" "$policy_in_force"; do
    [ -z "$file" ] || fencerider policy check --operation-classes "$(setting OPERATION_CLASSES)" "$file" >/dev/null ||
      refuse "the policy $file cannot be used"
    [ -z "$policy" ] || [ -s "$policy_in_force" ] || break
  done
}

write_settings() {
  local pair name
  if [ -n "$policy" ]; then
    create "$policy_in_force" 644 <"$policy"
    [ "$(<"$policy")" = "$(<"$policy_in_force")" ] || say "$policy_in_force: kept, although $policy differs"
  fi
  for pair in "${own_settings[@]}"; do
    name=FENCERIDER_${pair%%=*}
    [[ " ${new_names[*]} " == *" $name "* ]] || grep -qxF "$(env_line "${pair%%=*}" "${pair#*=}")" "$env_file" ||
      say "$env_file: kept its own $name"
  done
  if [ ! -s "$env_file" ]; then
    create "$env_file" < <(printf '%s\n' "${new_lines[@]}")
  elif [ ${#new_lines[@]} != 0 ]; then
    append "$env_file" "${new_lines[@]}"
    say "$env_file: added ${new_names[*]}; restart running sidecars"
  fi
}
