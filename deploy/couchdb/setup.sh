#!/usr/bin/env bash
# Creates CouchDB users and databases for sidecars and workers. It adds to what is there, prints each
# change, and is safe to repeat.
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
# A user that exists keeps its roles, and gets the password of the file. A database that has other
# users, or is open to everybody, keeps them with all their permissions, and has no role for readers.
#
# Without the user worker, only sidecars can write. With it, a worker can also write without its
# sidecar. The guard prevents that, since it checks the stamp of each write. Install it afterwards,
# as the administrator: fencerider guard install DATABASE...
set -euo pipefail

# shellcheck source=deploy/binary.sh
. "$(dirname "$(realpath "${BASH_SOURCE[0]}")")/../binary.sh"
run_fencerider setup couchdb-script "$@"
