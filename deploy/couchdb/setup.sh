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
say() { printf 'setup: %s\n' "$*"; }

# get PATH: prints a document, or nothing where there is none.
get() {
  local answer
  answer=$(curl -w '%{http_code}' "$url/$1") || exit
  case ${answer: -3} in
    200) printf %s "${answer%???}" ;;
    404) ;;
    *) die "cannot read $1: CouchDB answered ${answer: -3}" ;;
  esac
}

# put PATH: writes the document on standard input.
put() {
  local code
  code=$(curl -o /dev/null -w '%{http_code}' -X PUT "$url/$1" --data-binary @-)
  [[ $code == 20? ]] || die "cannot write $1: CouchDB answered $code"
}

# items JSON: prints the fields of an object, or the elements of an array, one a line. The script
# needs no program for JSON, since a server's machine may have none.
items() {
  local token depth=0 item=
  while IFS= read -r token; do
    case $token in ']' | '}') depth=$((depth - 1)) ;; esac
    if [ $depth = 0 ] || [ "$depth$token" = 1, ]; then
      [ -z "$item" ] || printf '%s\n' "$item"
      item=
    else
      item+=$token
    fi
    case $token in '[' | '{') depth=$((depth + 1)) ;; esac
  done < <(LC_ALL=C grep -oE '"([^"\\]|\\.)*"|[][{}:,]|[^][{}:,"[:space:]]+' <<<"$1" || true)
}

# field JSON NAME...: prints the value at a path of an object, or nothing.
field() {
  local value=$1 name
  for name in "${@:2}"; do value=$(items "$value" | sed -n "s/^\"$name\"://p"); done
  printf %s "$value"
}

# with JSON NAME VALUE: prints an object with one field set.
with() { printf '{%s}' "$({ items "$1" | sed "/^\"$2\":/d"; printf '"%s":%s\n' "$2" "$3"; } | paste -sd,)"; }

# lacking ARRAY TEXT...: prints the texts that an array lacks, as JSON, one a line.
lacking() { printf '"%s"\n' "${@:2}" | grep -vxFf <(items "$1") || true; }

# adding ARRAY TEXT...: prints an array with the texts that it lacks.
adding() { printf '[%s]' "$({ items "$1"; lacking "$@"; } | paste -sd,)"; }

# password_in FILE: prints the password of a file.
password_in() {
  local password
  password=$(cat "$1") || exit
  [ -n "$password" ] || die "$1 is empty"
  case $password in *[\"\\]*) die "$1: a password with a quote or a backslash is not for this script" ;; esac
  printf %s "$password"
}

# user NAME ROLE PASSWORD: creates a user, or gives it the role and the password.
user() {
  local path=_users/org.couchdb.user:$1 password=$3 stored roles login changes=
  stored=$(get "$path")
  if [ -z "$stored" ]; then
    printf '{"name":"%s","password":"%s","roles":["%s"],"type":"user"}' "$1" "$password" "$2" | put "$path"
    say "user $1: created with the role $2"
    return
  fi
  roles=$(field "$stored" roles)
  [ -z "$(lacking "$roles" "$2")" ] || changes+=", added the role $2"
  login=$(printf '{"name":"%s","password":"%s"}' "$1" "$password" | curl -o /dev/null -w '%{http_code}' "$url/_session" --data-binary @-)
  if [ "$login" != 200 ]; then
    stored=$(with "$stored" password "\"$password\"")
    changes+=", replaced the password"
  fi
  [ -z "$changes" ] || with "$stored" roles "$(adding "$roles" "$2")" | put "$path"
  changes=${changes#, }
  say "user $1: ${changes:-unchanged}"
}

# create NAME: creates a database for administrators alone, unless it exists.
create() {
  local code
  code=$(curl -o /dev/null -w '%{http_code}' -X PUT "$url/$1")
  case $code in
    201 | 202)
      put "$1/_security" <<<'{"admins":{"names":[],"roles":["_admin"]},"members":{"names":[],"roles":["_admin"]}}'
      say "database $1: created"
      ;;
    412) ;; # it exists
    *) die "cannot make the database $1: CouchDB answered $code" ;;
  esac
}

# named SECURITY GROUP: prints the names and roles of the members or admins of a database, one a line.
named() { items "$(field "$1" "$2" names)"; items "$(field "$1" "$2" roles)"; }

# others NAME SECURITY: prints who can use a database, and would be kept from writing by the validation function. The users
# of this run have its roles. Without that function, the role of readers may write, too.
others() {
  local group roles='_admin|fencerider(-worker)?' names=(-e "\"$sidecar\"") function
  if [ -z "$(named "$2" members)" ]; then
    echo everybody
    return
  fi
  [ -z "$worker_password" ] || names+=(-e "\"$worker\"")
  function=$(get "$1/_design/fencerider-writers") || exit
  [ -z "$function" ] || roles+='|fencerider-reader'
  for group in members admins; do
    items "$(field "$2" $group names)" | grep -vxF "${names[@]}" || true
    items "$(field "$2" $group roles)" | grep -vxE "\"($roles)\"" || true
  done | sort -u | tr -d '\000-\011\013-\037\177' | paste -sd' '
}

# admit NAME SECURITY ROLE...: adds roles to the members of a database.
admit() {
  local members roles new kept
  members=$(field "$2" members) roles=$(field "$2" members roles) kept=$(others "$1" "$2")
  new=$(lacking "$roles" "${@:3}" | paste -sd' ')
  # The first member would lock everybody else out.
  if [ -z "$new" ] || [ "$kept" = everybody ]; then
    say "database $1: members unchanged"
  else
    with "$2" members "$(with "$members" roles "$(adding "$roles" "${@:3}")")" | put "$1/_security"
    say "database $1: added the roles $new to its members"
  fi
  [ -z "$kept" ] || say "database $1: stays open to $kept, whose writes no sidecar checks"
}

# keep_readers_out NAME: installs the validation function that lets only the roles of sidecars and workers write.
keep_readers_out() {
  local path=$1/_design/fencerider-writers stored function
  stored=$(get "$path")
  # The function has no double quotes and no backslashes, so it fits into a JSON string as one line.
  function=\"$(tr -s '\n ' ' ' <"$here/writers.js")\"
  [ "$(field "$stored" validate_doc_update)" != "$function" ] || return 0
  with "$(with "$stored" language '"javascript"')" validate_doc_update "$function" | put "$path"
  say "database $1: wrote _design/fencerider-writers, so that only the roles fencerider and fencerider-worker can write"
}

# Both files are checked before the first change.
sidecar_password=$(password_in "${SIDECAR_PASSWORD_FILE:?}")
worker_password=
[ -z "${WORKER_PASSWORD_FILE:-}" ] || worker_password=$(password_in "$WORKER_PASSWORD_FILE")
# A new server may lack the database of its users.
users=$(get _users)
[ -n "$users" ] || { put _users </dev/null; say "database _users: created"; }
user "$sidecar" fencerider "$sidecar_password"
[ -z "$worker_password" ] || user "$worker" fencerider-worker "$worker_password"
# The sidecar's user is no administrator, so it cannot create the registry's database itself.
create "$registry"
security=$(get "$registry/_security")
admit "$registry" "$security" fencerider
for name in "$@"; do
  create "$name"
  security=$(get "$name/_security")
  kept=$(others "$name" "$security")
  if [ -n "$kept" ]; then
    admit "$name" "$security" fencerider fencerider-worker
  else
    keep_readers_out "$name"
    admit "$name" "$security" fencerider fencerider-worker fencerider-reader
  fi
done
