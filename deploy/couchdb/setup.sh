#!/usr/bin/env bash
# Creates CouchDB users and databases for sidecars and workers. It is safe to repeat.
#
#   COUCHDB_URL=http://couchdb:5984 COUCHDB_NETRC=admin.netrc \
#   SIDECAR_PASSWORD_FILE=... [WORKER_PASSWORD_FILE=...] setup.sh [DATABASE...]
#
# COUCHDB_NETRC is a file with the administrator's login (machine HOST login admin password ...), so
# that no list of processes shows the password. The script creates:
#
#   user fencerider  It has the role fencerider. The sidecar uses it for settlement and the
#                    registry, and for its workers with FENCERIDER_COUCH_LOGIN=sidecar.
#   user worker      This user exists only with WORKER_PASSWORD_FILE, for workers that log in
#                    themselves. It has the role fencerider-worker.
#   database fencerider-registry
#                    Only the sidecar's user can read and write the registry.
#   each DATABASE    Both roles can read and write it. The role fencerider-reader can read it.
#
# Without the user worker, only sidecars can write. With it, a worker can also write without its
# sidecar. The guard prevents that, since it checks the stamp of each write. Install it afterwards,
# as the administrator: fencerider guard install DATABASE...
set -euo pipefail

here=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
registry=${REGISTRY_DATABASE:-fencerider-registry}
sidecar=${SIDECAR_USER:-fencerider}
worker=${WORKER_USER:-worker}

die() { printf 'setup: %s\n' "$*" >&2; exit 1; }
url=${COUCHDB_URL:?}
for name in "$registry" "$@"; do
  [[ $name =~ ^[a-z][a-z0-9_-]*$ ]] || die "$name: this script takes names of a-z, 0-9, _ and - only"
done

curl() { command curl -sS --netrc-file "${COUCHDB_NETRC:?}" -H 'Content-Type: application/json' "$@"; }

# put PATH: writes the document on standard input, and replaces a stored one.
put() {
  local rev
  rev=$(curl "$url/$1" | sed -n 's/.*"_rev":"\([0-9]*-[0-9a-f]*\)".*/\1/p')
  curl --fail-with-body -o /dev/null -X PUT "$url/$1${rev:+?rev=$rev}" --data-binary @-
}

# user NAME ROLE PASSWORD_FILE: creates or replaces a user.
user() {
  local password
  password=$(cat "$3")
  [ -n "$password" ] || die "$3 is empty"
  case $password in *[\"\\]*) die "$3: a password with a quote or a backslash is not for this script" ;; esac
  printf '{"name":"%s","password":"%s","roles":["%s"],"type":"user"}' "$1" "$password" "$2" | put "_users/org.couchdb.user:$1"
}

# database NAME ROLES: creates a database if it does not exist, and sets the roles of its members.
database() {
  local code
  code=$(curl -o /dev/null -w '%{http_code}' -X PUT "$url/$1")
  # CouchDB answers 412 when the database exists.
  case $code in 201 | 202 | 412) ;; *) die "cannot make the database $1: CouchDB answered $code" ;; esac
  curl --fail-with-body -o /dev/null -X PUT "$url/$1/_security" \
    -d "{\"admins\":{\"names\":[],\"roles\":[\"_admin\"]},\"members\":{\"names\":[],\"roles\":[$2]}}"
}

user "$sidecar" fencerider "${SIDECAR_PASSWORD_FILE:?}"
[ -z "${WORKER_PASSWORD_FILE:-}" ] || user "$worker" fencerider-worker "$WORKER_PASSWORD_FILE"
# The sidecar's user is no administrator, so it cannot create the registry's database itself.
database "$registry" '"fencerider"'
for name in "$@"; do
  database "$name" '"fencerider","fencerider-worker","fencerider-reader"'
  # The function has no double quotes and no backslashes, so it fits into a JSON string as one line.
  printf '{"language":"javascript","validate_doc_update":"%s"}' "$(tr -s '\n ' ' ' <"$here/writers.js")" | put "$name/_design/fencerider-writers"
done
