#!/usr/bin/env bash
# compose-check.sh [STEP...]: runs compose.yaml under Docker, and judges by the stored documents. Each job must count once, and
# no token may fall. The steps are the functions check_STEP; by default all run.
# It uses a Compose project of its own, and removes that project's containers and volumes. The ports 5680, 9464 and 9465 must be free.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")"
export COMPOSE_PROJECT_NAME=fencerider-check COUCHDB_PASSWORD=only-for-this-check PROBE_TOKEN=first-deploy

# A long job outlasts the 10 s that Docker and `follow` give a worker by default.
long=60
# sent has the number of jobs of each order.
declare -A sent=()

finish() {
  local status=$?
  [ "$status" = 0 ] || docker compose logs --tail 100 || true
  [ -z "${policy_replaced:-}" ] || restore_policy
  docker compose down --volumes
}

fail() { echo "compose-check: FAILED: $*" >&2; exit 1; }

# eventually COMMAND...: repeats a command until it succeeds, for at most four minutes.
eventually() {
  local end=$((SECONDS + 240))
  until "$@"; do
    ((SECONDS < end)) || fail "$*"
    sleep 1
  done
}

# couchdb PATH: reads from CouchDB itself, without a sidecar.
couchdb() { docker compose exec -T couchdb curl -sf -u "admin:$COUCHDB_PASSWORD" "http://127.0.0.1:5984/$1"; }

# number FIELD DOCUMENT: prints a field of a result, or 0 if there is none.
number() {
  local pattern="\"$1\": *\"?([0-9]+)"
  if [[ $(couchdb "results/$2") =~ $pattern ]]; then echo "${BASH_REMATCH[1]}"; else echo 0; fi
}

await_sidecars() {
  local port
  for port in 9464 9465; do eventually curl -sf --max-time 10 -o /dev/null "http://127.0.0.1:$port/readyz"; done
}

publish() { docker compose exec -T worker-a amqp-publish -u amqp://localhost -p -r jobs -b "{\"order_id\": \"$1\", \"seconds\": $2}"; }

# send ORDER SECONDS
send() {
  publish "$@"
  sent[$1]=$((${sent[$1]:-0} + 1))
}

# has_started ORDER WORKER...
has_started() { [[ $(docker compose logs "${@:2}") == *"starts $1"* ]]; }

# has_job ORDER SIDECAR
has_job() { [[ $(docker compose exec -T "$2" /fencerider status) == *"$1"* ]]; }

is_done() { (($(number count "$1") >= ${sent[$1]})); }

# judge ORDER: checks the order's count, and the tokens of its revisions from the newest to the oldest.
judge() {
  local count revision token later=
  count=$(number count "$1")
  [ "$count" = "${sent[$1]}" ] || fail "$1 has had ${sent[$1]} jobs, and counts $count"
  for revision in $(couchdb "results/$1?revs_info=true" | grep -o '"rev":"[^"]*' | cut -d'"' -f4); do
    token=$(number fencing_token "$1?rev=$revision")
    ((token > 0)) || fail "$1 has no stamp in revision $revision"
    ((token <= ${later:-$token})) || fail "the token of $1 falls from $token to $later"
    later=$token
  done
  [ -n "$later" ] || fail "$1 has no revision"
}

run_job() {
  await_sidecars
  send "$1" 0
  eventually is_done "$1"
}

# deploys NAME COMMAND...: changes a setting of the sidecars while each worker has a job. Only a first run has the token 1.
deploys() {
  local order before container
  before=$(docker compose ps --quiet sidecar-a sidecar-b)
  for order in "$1"-{1,2}; do send "$order" $long; done
  for order in "$1"-{1,2}; do eventually has_started "$order" worker-a worker-b; done
  ! is_done "$1-2" || fail "$1-2 has ended before the deploy"

  PROBE_TOKEN=deploy-$1
  "${@:2}"

  for container in $(docker compose ps --quiet sidecar-a sidecar-b); do
    [[ $before != *"$container"* ]] || fail "the deploy has not replaced a sidecar"
  done
  for order in "$1"-{1,2}; do
    eventually is_done "$order"
    [ "$(number fencing_token "$order")" = 1 ] || fail "the deploy has made $order run again"
  done
  run_job "$1-1"
}

one_by_one() {
  docker compose up --build --detach --wait worker-a
  docker compose up --build --detach --wait worker-b
}

check_deploy() { deploys together docker compose up --detach; }

check_rolling() { deploys rolling one_by_one; }

# beside_policy SCRIPT: runs a script in the policy's folder, on the machine of the Docker engine.
beside_policy() { docker run --rm --network none -v "$PWD/examples/orders:/orders" -w /orders busybox:1.37 sh -ec "$1"; }

restore_policy() {
  beside_policy 'mv policy.yaml.kept policy.yaml'
  policy_replaced=
}

reload() {
  docker compose exec -T sidecar-a /fencerider reload
  docker compose exec -T sidecar-b /fencerider reload
}

# check_reload replaces the policy's file as an editor does. The new policy exempts one document.
check_reload() {
  beside_policy 'ln policy.yaml policy.yaml.kept
    sed -i "s/{database:/{database: results, documents: exempt, fence: off}, &/" policy.yaml'
  policy_replaced=1
  reload

  run_job exempt
  [ "$(number fencing_token exempt)" = 0 ] || fail "the old policy applies after reload"

  unset 'sent[exempt]'
  restore_policy
  reload
}

# check_kill kills the sidecar of a running job, while the other replica waits for that job's key.
check_kill() {
  local holder=a other=b
  send killed $long
  eventually has_started killed worker-a worker-b
  has_started killed worker-a || holder=b other=a
  send killed 0
  eventually has_job killed sidecar-$other

  docker compose kill sidecar-$holder
  [ "$(number count killed)" = 0 ] || fail "the job has ended before the kill"
  eventually is_done killed

  docker compose up --detach
  run_job killed
}

check_restart() {
  docker compose restart sidecar-a sidecar-b
  run_job order-1
}

check_down() {
  docker compose down
  docker compose up --detach
  run_job order-1
}

[ $# -gt 0 ] || set -- deploy rolling reload kill restart down
for step; do declare -F "check_$step" >/dev/null || fail "there is no step $step"; done
trap finish EXIT

docker compose up --build --detach
run_job order-1
couchdb _users
for step; do
  echo "compose-check: $step"
  "check_$step"
done
for order in "${!sent[@]}"; do judge "$order"; done
echo "compose-check: passed"
