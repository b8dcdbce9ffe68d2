#!/usr/bin/env bash
# Runs compose.yaml under Docker: a job gets a fenced result, also after a restart of the sidecars, and after `down` and `up`.
# It uses a Compose project of its own, and removes that project's containers and volumes. The ports 9464 and 9465 must be free.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")"
export COMPOSE_PROJECT_NAME=fencerider-check COUCHDB_PASSWORD=only-for-this-check

finish() {
  local status=$?
  [ "$status" = 0 ] || docker compose logs --tail 100
  docker compose down --volumes
}
trap finish EXIT

# eventually COMMAND...: repeats a command until it succeeds, for at most two minutes.
eventually() {
  local end=$((SECONDS + 120))
  until "$@"; do
    ((SECONDS < end)) || { echo "compose-check: FAILED: $*" >&2; exit 1; }
    sleep 1
  done
}

# couchdb PATH: reads from CouchDB itself, without a sidecar.
couchdb() { docker compose exec -T couchdb curl -sf -u "admin:$COUCHDB_PASSWORD" "http://127.0.0.1:5984/$1"; }

is_stamped() { [[ $(couchdb "results/$1") == *'"fencing_token"'* ]]; }

# run_job ORDER: sends a job when both sidecars are ready, and waits for its result.
run_job() {
  local port
  for port in 9464 9465; do eventually curl -sf --max-time 10 -o /dev/null "http://127.0.0.1:$port/readyz"; done
  docker compose exec -T worker-a amqp-publish -u amqp://localhost -p -r jobs -b "{\"order_id\": \"$1\"}"
  eventually is_stamped "$1"
}

docker compose up --build --detach
run_job order-1
couchdb _users

docker compose restart sidecar-a sidecar-b
run_job order-2

docker compose down
docker compose up --detach
run_job order-3
is_stamped order-1
echo "compose-check: passed"
