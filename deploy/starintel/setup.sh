#!/usr/bin/env bash
# Sets Fencerider up for StarIntel, in the directory of its compose file. docs/starintel.md has the steps.
#
#   setup.sh actors [OPTION...]   runs `fencerider setup` for the directory fencerider, and starts the sidecars' Valkey.
#                                 Each OPTION goes to that command, after StarIntel's addresses and names.
#   setup.sh server               puts the server behind a sidecar from its next `docker compose up`.
#
# Both steps are safe to repeat, and keep files that you have changed. Like the compose file, they take CREDENTIALS_DIR,
# STAR_SERVER_INIT_HOST_FILE and COUCHDB_USER from the environment or from .env.
set -euo pipefail
set +ax # both would show passwords
umask 077

here=$(dirname "$(realpath "${BASH_SOURCE[0]}")") deploy=$(dirname "$here")
# shellcheck source=deploy/starintel/common.sh
. "$here/common.sh"
override=docker-compose.override.yml

# need_files FILE...
need_files() {
  local file
  for file; do [[ -s $file && -r $file ]] || refuse "cannot read $file; run this in the directory of StarIntel's compose file"; done
}

# create FILE [MODE]: writes standard input to a file, unless that file has content. An interruption leaves no half of it.
create() {
  [ ! -s "$1" ] || return 0
  { cat >"$1.new" && chmod "${2:-600}" "$1.new" && mv "$1.new" "$1"; } || fail "cannot write $1"
  say "$1: created"
}

# refresh FILE MODE: writes standard input to a file that is derived from others.
refresh() {
  cat >"$1.new"
  if cmp -s "$1.new" "$1"; then rm "$1.new"; return; fi
  chmod "$2" "$1.new"
  mv "$1.new" "$1"
  say "$1: written"
}

# keep_other_edit FILE SHARED: saves a shared file that differs. An editor may replace a link, and both files can then change.
keep_other_edit() {
  local copy
  if [ ! -e "$2" ] || cmp -s "$1" "$2"; then return; fi
  { copy=$(mktemp "$1.old-XXXXXX") && cat "$2" >"$copy"; } || fail "cannot keep a copy of $2"
  say "$1 replaces $2, whose content is kept in $copy"
}

# share FOLDER FILE...: moves files into a folder that a container mounts, and leaves a link in the place of each.
share() {
  local file
  install -d -m 755 "fencerider/$1"
  for file in "${@:2}"; do
    [[ -f fencerider/$file && ! -L fencerider/$file ]] || continue
    [ "$file" = fencerider ] || keep_other_edit "fencerider/$file" "fencerider/$1/$file"
    mv "fencerider/$file" "fencerider/$1/$file"
    ln -s "$1/$file" "fencerider/$file"
  done
}

# A dynamically linked binary names its loader in its first bytes. StarIntel's images have no such loader.
is_static() { [ "$(head -c 4 "$fencerider")" = $'\x7fELF' ] && ! grep -qaE '/ld[-.][a-z0-9_.-]*so' < <(head -c 4096 "$fencerider"); }
not_static="is dynamically linked or no binary for Linux, and would not start in a container. Build it with CGO_ENABLED=0: docs/install.md"

# refresh_for_containers copies the binary, and the hashes of the API keys. A sidecar refuses a key file of another
# user, so a container gets its content.
refresh_for_containers() {
  if is_static; then refresh fencerider/fencerider 755 <"$fencerider"; else say "not copied: $fencerider $not_static" >&2; fi
  refresh fencerider/keys.env 600 <<<"FENCERIDER_API_KEYS='$(sed "s/'/\\\\u0027/g" fencerider/keys.json | tr -d '\n')'"
  share actor fencerider starintel.yaml {valkey,couchdb,amqp,worker}-password pepper
  share leases valkey.conf users.acl
}

override_without_server() { sed '/^  star-server:/,$d' "$here/$override"; }

# is_shipped succeeds if the override is what the step actors writes, or what it wrote in v0.13.0.
is_shipped() {
  [ "$(<$override)" = "$(override_without_server)" ] ||
    [ "$(sha256sum <$override)" = "a3f327442e120e9f6f169a67ecad3dcdedc4b348a48506060aba4fef06974475  -" ]
}

# refuse_own_override SERVICE
refuse_own_override() { refuse "$override has content of your own; add the service $1 from $here/$override to it"; }

set_up_actors() {
  local secrets admin
  need docker cmp
  secrets=$(compose_variable CREDENTIALS_DIR secrets)
  admin=$(compose_variable COUCHDB_USER admin)
  need_files "$secrets/couchdb_password"
  [ ! -s $override ] || grep -q '^ *leases:' $override || refuse_own_override "leases and its volume"
  "$fencerider" setup fencerider --env-name actors.env --second-namespace fencerider-server \
    --valkey 127.0.0.1:6380 --start-valkey "bash ${here@Q}/setup.sh start-valkey" \
    --couchdb "$admin@127.0.0.1:5984" --couchdb-password-file "$secrets/couchdb_password" \
    --rabbitmq 127.0.0.1:5672 --rabbitmqctl 'docker compose exec -T rabbitmq rabbitmqctl' \
    --exchanges 'documents|events' --queues 'bbp\..*' \
    --policy "$deploy/policies/starintel.yaml" --set FENCERIDER_POLICY_FILE="$PWD/fencerider/starintel.yaml" \
    --set FENCERIDER_JOB_TIMEOUT=1h \
    --set FENCERIDER_NO_CONSUMER_TIMEOUT=2m \
    "$@"
  [[ " $* " == *' --dry-run '* || " $* " == *' --help '* ]] || refresh_for_containers
}

# start_valkey is called by `fencerider setup`, when that has checked its input.
start_valkey() {
  create fencerider/.gitignore <<<'*'
  share leases valkey.conf users.acl
  create $override 644 < <(override_without_server)
  docker compose up -d leases
}

set_up_server() {
  local name secrets init_file
  [ $# = 0 ] || refuse "the step server takes no options"
  need cmp
  is_static || refuse "$fencerider $not_static"
  secrets=$(compose_variable CREDENTIALS_DIR secrets)
  init_file=$(compose_variable STAR_SERVER_INIT_HOST_FILE docker/star-server-init.lisp)
  need_files "$secrets"/{couchdb,rabbitmq}_password "$init_file"
  grep -qsx fencerider-server fencerider/namespaces || refuse "run the step actors first"
  [ -w "$init_file" ] || refuse "this user may not change $init_file"
  [ ! -s $override ] || is_shipped || grep -q '^[^#]*starintel-server\.yaml' $override || refuse_own_override star-server

  refresh_for_containers
  create fencerider/starintel-server.yaml 644 <"$deploy/policies/starintel-server.yaml"
  # The sidecar takes a password exactly as given, so it needs a copy without the line end.
  for name in couchdb rabbitmq; do printf %s "$(<"$secrets/${name}_password")" | refresh fencerider/server-$name-password 600; done
  if ! grep -q '^[^;]*rabbit-stream-prefetch-count' "$init_file"; then
    [ -z "$(tail -c 1 "$init_file")" ] || echo >>"$init_file"
    echo '(defmethod star.consumers::rabbit-stream-prefetch-count :around (stream) 4)' >>"$init_file"
    say "$init_file: lowered the prefetch"
  elif ! grep -qE '^[^;]*rabbit-stream-prefetch-count.* [1-4]\)' "$init_file"; then
    say "warning: $init_file sets its own prefetch; above 4, the updates of a burst can change places"
  fi
  create $override 644 < <(override_without_server)
  # The service leases stays as it is, so that the next `up` does not restart it.
  if is_shipped; then refresh $override 644 < <(cat $override; sed -n '/^  star-server:/,$p' "$here/$override"); fi
  say "the server gets its sidecar when it is restarted"
}

# shellcheck source=deploy/binary.sh
[[ ! ${1:-} =~ ^(actors|server)$ ]] || . "$deploy/binary.sh"
case ${1:-} in
  actors) set_up_actors "${@:2}" ;;
  server) set_up_server "${@:2}" ;;
  start-valkey) start_valkey ;;
  -h | --help) usage ;;
  *) usage >&2; exit 2 ;;
esac
