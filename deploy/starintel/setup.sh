#!/usr/bin/env bash
# Sets Fencerider up for StarIntel, in the directory of its compose file. docs/starintel.md has the steps.
#
#   setup.sh actors [OPTION...]   runs deploy/setup.sh for the directory fencerider, and starts the sidecars' Valkey.
#                                 Each OPTION goes to that script, after StarIntel's addresses and names.
#   setup.sh server               puts the server behind a sidecar from its next `docker compose up`.
#
# Both steps are safe to repeat, and keep files that you have changed.
set -euo pipefail
set +ax # both would show passwords
umask 077

here=$(dirname "$(realpath "${BASH_SOURCE[0]}")") deploy=$(dirname "$here")
# shellcheck source=deploy/setup/common.sh
. "$deploy/setup/common.sh"
override=docker-compose.override.yml init_file=docker/star-server-init.lisp

# need_files FILE...
need_files() {
  local file
  for file; do [[ -s $file && -r $file ]] || refuse "cannot read $file; run this in the directory of StarIntel's compose file"; done
}

# refresh FILE MODE: writes standard input to a file that is derived from others.
refresh() {
  cat >"$1.new"
  if cmp -s "$1.new" "$1"; then rm "$1.new"; return; fi
  chmod "$2" "$1.new"
  mv "$1.new" "$1"
  say "$1: written"
}

# refresh_for_containers copies the binary, and the hashes of the API keys. A sidecar refuses a key file of another
# user, so a container gets its content.
refresh_for_containers() {
  refresh fencerider/fencerider 755 <"$(command -v fencerider)"
  refresh fencerider/keys.env 600 <<<"FENCERIDER_API_KEYS='$(sed "s/'/\\\\u0027/g" fencerider/keys.json | tr -d '\n')'"
}

override_without_server() { sed '/^  star-server:/,$d' "$here/$override"; }

# refuse_own_override SERVICE
refuse_own_override() { refuse "$override has content of your own; add the service $1 from $here/$override to it"; }

set_up_actors() {
  need docker cmp
  need_files secrets/couchdb_password
  [ ! -s $override ] || grep -q '^ *leases:' $override || refuse_own_override "leases and its volume"
  bash "$deploy/setup.sh" fencerider --env-name actors.env --second-namespace fencerider-server \
    --valkey 127.0.0.1:6380 --start-valkey "bash ${here@Q}/setup.sh start-valkey" \
    --couchdb "${COUCHDB_USER:-admin}@127.0.0.1:5984" --couchdb-password-file secrets/couchdb_password \
    --rabbitmq 127.0.0.1:5672 --rabbitmqctl 'docker compose exec -T rabbitmq rabbitmqctl' \
    --exchanges 'documents|events' --queues 'bbp\..*' \
    --policy "$deploy/policies/starintel.yaml" --set FENCERIDER_POLICY_FILE="$PWD/fencerider/starintel.yaml" \
    --set FENCERIDER_JOB_TIMEOUT=1h \
    --set FENCERIDER_NO_CONSUMER_TIMEOUT=2m \
    "$@"
  refresh_for_containers
}

# start_valkey is called by deploy/setup.sh, when that has checked its input.
start_valkey() {
  create fencerider/.gitignore <<<'*'
  create $override 644 < <(override_without_server)
  docker compose up -d leases
}

set_up_server() {
  local name is_shipped=false
  [ $# = 0 ] || refuse "the step server takes no options"
  need fencerider cmp
  need_files secrets/{couchdb,rabbitmq}_password $init_file
  grep -qsx fencerider-server fencerider/namespaces || refuse "run the step actors first"
  [ -w $init_file ] || refuse "this user may not change $init_file"
  if [ ! -s $override ] || [ "$(<$override)" = "$(override_without_server)" ]; then is_shipped=true; fi
  $is_shipped || grep -q '^[^#]*starintel-server\.yaml' $override || refuse_own_override star-server

  refresh_for_containers
  create fencerider/starintel-server.yaml 644 <"$deploy/policies/starintel-server.yaml"
  # The sidecar takes a password exactly as given, so it needs a copy without the line end.
  for name in couchdb rabbitmq; do printf %s "$(<secrets/${name}_password)" | refresh fencerider/server-$name-password 600; done
  if ! grep -q '^[^;]*rabbit-stream-prefetch-count' $init_file; then
    append $init_file '(defmethod star.consumers::rabbit-stream-prefetch-count :around (stream) 4)'
    say "$init_file: lowered the prefetch"
  fi
  if $is_shipped; then refresh $override 644 <"$here/$override"; fi
  say "the server gets its sidecar when it is restarted"
}

case ${1:-} in
  actors) set_up_actors "${@:2}" ;;
  server) set_up_server "${@:2}" ;;
  start-valkey) start_valkey ;;
  -h | --help) usage ;;
  *) usage >&2; exit 2 ;;
esac
