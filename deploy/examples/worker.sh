#!/usr/bin/env bash
# Counts in a document for as long as the lease is held.
#
#     fencerider exec -- deploy/examples/worker.sh
#
# Or alongside `fencerider run`, with `fencerider follow` in place of `fencerider exec`. The worker needs curl, jq and
# OpenBSD's nc. It exits with 5 when the lease is lost, and with 0 after a SIGTERM.
set -uo pipefail

url=${COUCHDB_URL%/}/${WORKER_DATABASE:-starintel}/$(jq -rn --arg id "${WORKER_DOCUMENT:-target:1}" '$id | @uri')
login=() status='' line=''
[[ $COUCHDB_URL == *@* ]] || login=(-u "${COUCHDB_USER:-}:${COUCHDB_PASSWORD:-}")

# stop STATUS WHY: sets the exit status. Only the first call counts.
stop() { [[ $status ]] || { status=$1 && echo "$2"; }; }

# calmly COMMAND...: runs a command that a SIGTERM to the process group does not end.
calmly() { (trap '' TERM && exec "$@"); }

# couch METHOD [BODY]: sends a request, and sets body, code, reason and retry from the answer.
couch() {
  local said
  said=$(calmly curl -s "${login[@]}" -X "$1" -H 'Content-Type: application/json' ${2:+-d "$2"} \
    -w '\n%{http_code},%header{fencerider-code},%header{retry-after}' "$url")
  body=${said%$'\n'*}
  IFS=, read -r code reason retry <<<"${said##*$'\n'}"
}

# listen SECONDS: waits for an event, at most for that time.
listen() {
  local part='' ended=0
  IFS= read -r -t "$1" -u "$events" part || ended=$?
  line+=$part
  ((ended <= 128)) || return 0 # the time is over; the line may be incomplete
  case $ended,$line in
    0,*'"event":"lease_lost"'*) stop 5 "no lease: $(calmly jq -r .reason <<<"$line")" ;;
    0,*'"event":"snapshot"'*) [[ $line == *'"leases":['* ]] || stop 5 'no lease: none is held' ;;
    0,*'"event":"shutting_down"'*) stop 0 'the sidecar is shutting down' ;;
    0,*'"event":"heartbeat"'*) line='' && listen "$1" ;;
    1,*) stop 5 'the sidecar is gone' ;;
  esac
  line=''
}

trap 'stop 0 SIGTERM' TERM
exec {events}< <(trap '' TERM && exec nc -dU "$FENCERIDER_EVENTS_SOCKET")
trap 'kill -KILL $!' EXIT
listen 5 # the first event is the snapshot
while [[ -z $status ]]; do
  couch GET
  [[ $code == 404 ]] && body='{}' code=200
  [[ $code == 200 ]] && doc=$(calmly jq -c '.count += 1' <<<"$body") && couch PUT "$doc" # the revision is in it
  case $code,$reason in
    403,lease_lost) stop 5 'a write was refused: lease_lost' ;;
    20?,* | 409,* | 503,* | 000,*) listen "${retry:-0.2}" ;; # code 000 is no answer; the events then say whether the sidecar is gone
    *) stop 1 "CouchDB answers $code" ;;
  esac
done
exit "$status"
