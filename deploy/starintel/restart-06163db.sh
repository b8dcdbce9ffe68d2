#!/usr/bin/env bash
# Restarts StarIntel's server of the commit 06163db, which does not start while it has documents target-acceptance:*.
# Run it in the directory of the compose file, when all other replicas have stopped.
#
#   [COUCHDB_USER=admin] restart-06163db.sh [http://127.0.0.1:5984/starintel]
#
# The script stops the server, saves the acceptances in the directory fencerider, deletes them, and starts the server.
# Later versions can keep a target only in its acceptance. So if one target lacks its own document, nothing is deleted.
set -euo pipefail
set +ax # both would show the password
umask 077

# shellcheck source=deploy/starintel/common.sh
. "$(dirname "$(realpath "${BASH_SOURCE[0]}")")/common.sh"
say() { printf 'restart: %s\n' "$*"; }
database=${1:-http://127.0.0.1:5984/starintel}

# curl_login USER PASSWORD: prints a configuration of curl. Unlike a netrc file, it takes any password.
curl_login() { printf 'header = "Authorization: Basic %s"\nmax-time = 60\n' "$(printf %s "$1:$2" | base64 | tr -d '\n')"; }

# post PATH: sends standard input to the database.
post() {
  curl -q -fsS -K <(curl_login "$admin" "$(<"$secrets/couchdb_password")") \
    -H Content-Type:application/json --data-binary @- "${database%/}/$1"
}

# read_acceptances sets acceptances to their array, and fails unless each target has its own document.
read_acceptances() {
  local targets orphans range='startkey=%22target-acceptance:%22&endkey=%22target-acceptance%3B%22'
  problem="cannot read $database"
  acceptances=$(post "_all_docs?include_docs=true&$range" <<<'{}' | jq -ce '[.rows[].doc]') || return
  targets=$(jq '{keys: [.[].target_id | strings]}' <<<"$acceptances" | post '_all_docs?include_docs=true' |
    jq -ce '[.rows[] | select(.doc.dtype == "target") | {key: .id, value: true}] | from_entries') || return
  orphans=$(jq -cs '.[0] as $stored | .[1][] | select($stored[(.target_id | strings) // ""] | not) | {_id, target_id}' <<<"$targets $acceptances") || return
  problem="the targets of these acceptances have no document; see docs/starintel.md#an-acceptance-without-a-target"$'\n'$orphans
  [ -z "$orphans" ]
}

delete_acceptances() {
  local count saved deleted
  count=$(jq length <<<"$acceptances")
  [ "$count" != 0 ] || return 0
  # Without their revisions, the documents can be posted to _bulk_docs as they are.
  { saved=$(mktemp "fencerider/acceptances-$(date -u +%Y%m%dT%H%M%SZ)-XXXX.json") &&
    jq '{docs: map(del(._rev))}' <<<"$acceptances" >"$saved" && sync "$saved" fencerider; } ||
    fail "the server is stopped, and nothing was deleted: cannot save the acceptances"
  say "saved $count acceptances in $saved"
  deleted=$(jq '{docs: map({_id, _rev, _deleted: true})}' <<<"$acceptances" | post _bulk_docs | jq 'map(select(.ok)) | length') || deleted=0
  [ "$deleted" = "$count" ] || fail "the server is stopped: CouchDB has confirmed only $deleted of $count deletions"
  say "deleted $count acceptances"
}

case $database in -h | --help) usage; exit ;; esac
[[ $# -le 1 && $database =~ ^https?://[^@/]+/[^@/]+/?$ ]] || refuse "name only the URL of the database, without a login"
need curl jq docker
secrets=$(compose_variable CREDENTIALS_DIR secrets)
admin=$(compose_variable COUCHDB_USER admin)
[[ -r $secrets/couchdb_password && -w fencerider ]] || refuse "run this in the directory of StarIntel's compose file, after the setup"

# A stopped server does not start again with its acceptances, so they are checked while it runs, too.
read_acceptances || refuse "$problem"
docker compose stop star-server || fail "cannot stop the server; nothing was deleted"
read_acceptances || fail "the server is stopped, and nothing was deleted: $problem"
delete_acceptances
docker compose up -d star-server
