#!/usr/bin/env bash
# Runs the demo on real Valkey, CouchDB and RabbitMQ servers.
#
#   run.sh up     install any missing programs, start the servers and run the demo
#   run.sh down   stop everything that `up` started
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../.."
# shellcheck source=deploy/programs.sh
. deploy/programs.sh
state=$cache/demo

# ours PID START succeeds if the process PID is running and has the start time START. The start time guards against PID reuse.
ours() { [ "$(awk '$3 != "Z" { print $22 }' "/proc/$1/stat" 2>/dev/null)" = "${2:-none}" ]; }

# stop terminates the sidecars, workers and servers, including paused ones. It keeps their logs.
stop() {
  local file pid start i
  for file in "$state"/*/*.pid; do
    [ -e "$file" ] || continue
    read -r pid start <"$file" || continue
    ours "$pid" "$start" || continue
    kill "$pid" 2>/dev/null || true
    kill -CONT "$pid" 2>/dev/null || true
    for ((i = 0; i < 100; i++)); do
      ours "$pid" "$start" || continue 2
      sleep 0.1
    done
    kill -9 "$pid" 2>/dev/null || true
  done
  deploy/services.sh stop "$state/services"
}

down() {
  stop
  rm -rf "$state"
}

# make_users creates the users that the manual recommends, and exports server URLs with the sidecar's and the
# worker's credentials. It uses the CouchDB administrator instead in two cases: with PouchDB Server, which has
# no users, and with an existing CouchDB, whose users the demo must not change.
make_users() {
  local sidecar worker couch=${FENCERIDER_TEST_COUCHDB_URL%/} amqp=${FENCERIDER_TEST_AMQP_URL#*@}
  amqp=${amqp%/}
  local -x SIDECAR_PASSWORD_FILE=$state/sidecar.password WORKER_PASSWORD_FILE=$state/worker.password
  sidecar=fencerider:$(openssl rand -hex 16 | tee "$SIDECAR_PASSWORD_FILE")
  worker=worker:$(openssl rand -hex 16 | tee "$WORKER_PASSWORD_FILE")
  RABBITMQCTL="deploy/services.sh ctl ${state#"$PWD"/}/services" deploy/rabbitmq/setup.sh 'amq\.default' jobs
  export FENCERIDER_VALKEY_URL=$FENCERIDER_TEST_VALKEY_URL FENCERIDER_AMQP_URL=amqp://$sidecar@$amqp WORKER_AMQP_URL=amqp://$worker@$amqp
  if [ "$FENCERIDER_TEST_COUCHDB_KIND" = pouchdb ] || [ "$couchdb_kind" = url ]; then
    curl -sS -o /dev/null -X PUT "$couch/demo"
    export FENCERIDER_COUCHDB_URL=$couch WORKER_COUCHDB_URL=$couch
    return
  fi
  curl -sS -o /dev/null -X PUT "$couch/_users"
  sed -E 's#.*//(.*):(.*)@(.*):.*#machine \3 login \1 password \2#' <<<"$couch" >"$state/admin.netrc"
  COUCHDB_URL=http://${couch#*@} COUCHDB_NETRC=$state/admin.netrc deploy/couchdb/setup.sh demo
  export FENCERIDER_COUCHDB_URL=http://$sidecar@${couch#*@} WORKER_COUCHDB_URL=http://$worker@${couch#*@}
}

up() {
  local name
  # Unset any Fencerider settings that are left in the user's shell from the quick start.
  for name in "${!FENCERIDER_@}"; do [[ $name == FENCERIDER_TEST_* ]] || unset "$name"; done
  [ ! -e "$state" ] || down
  install_services
  install_demo
  # shellcheck source=deploy/go.sh
  . deploy/go.sh
  echo "demo: building bin/fencerider" >&2
  go build -trimpath -o bin/fencerider ./cmd/fencerider
  PATH=$PWD/bin:$PATH

  mkdir -p "$state"
  chmod 700 "$state"
  trap 'stop; echo "demo: stopped all servers, sidecars and workers; their logs are in $state" >&2' EXIT
  trap 'exit 130' INT
  trap 'exit 143' TERM
  deploy/services.sh start "$state/services"
  # shellcheck disable=SC1091
  . "$state/services/env"
  echo "demo: creating the users, the database and the namespace" >&2
  make_users
  fencerider init
  DEMO_STATE=$state PYTHONDONTWRITEBYTECODE=1 /usr/bin/python3 deploy/demo/demo.py
  trap - EXIT
}

case ${1:-} in
  up) up ;;
  down) down ;;
  *) sed -n '2,5s/^# \{0,1\}//p' "${BASH_SOURCE[0]}" >&2; exit 2 ;;
esac
