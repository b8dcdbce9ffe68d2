# shellcheck shell=bash disable=SC2034,SC2154 # the parts of setup.sh share their variables
# Checks CouchDB, and calls couchdb/setup.sh.

# couchdb_status LOGIN PATH: prints the status of a GET, or 000. LOGIN is a file from curl_login.
couchdb_status() { curl -q -gs -K "$1" -o "$scratch/answer" -w '%{http_code}' "http://$couchdb/$2" || true; }

check_couchdb() {
  local password status
  [[ $(setting REGISTRY_DATABASE) =~ ^[a-z][a-z0-9_-]*$ ]] || refuse "FENCERIDER_REGISTRY_DATABASE must have only a-z, 0-9, _ and -"
  [ "$couchdb_user" != "$couchdb_admin" ] || refuse "the sidecars' user $couchdb_user is CouchDB's administrator; choose another --user"
  password=$(admin_password CouchDB "$couchdb_admin" "$couchdb_password_file")
  curl_login "$couchdb_admin" "$password" >"$scratch/.curlrc"
  status=$(couchdb_status "$scratch/.curlrc" _session)
  [ "$status" != 000 ] || refuse "no answer of a CouchDB at $couchdb within 60 s"
  [ "$status" = 200 ] || refuse "cannot log in to CouchDB at $couchdb as $couchdb_admin: it has answered $status"
  grep -q '"_admin"' "$scratch/answer" || refuse "$couchdb_admin is no administrator of CouchDB"

  status=$(couchdb_status "$scratch/.curlrc" "_users/org.couchdb.user:$couchdb_user")
  [ "$status" != 404 ] || return 0
  [ "$status" = 200 ] || refuse "cannot read the users of CouchDB: it has answered $status"
  { [ -s "$dir/couchdb-password" ] && [ "$(couchdb_status <(curl_login "$couchdb_user" "$(<"$dir/couchdb-password")") _session)" = 200 ]; } ||
    refuse_other_password CouchDB "$couchdb_user" couchdb-password
}

prepare_couchdb() {
  # The script demands a netrc file, but its curl finds the login in CURL_HOME.
  echo 'machine unused.invalid login unused password unused' >"$scratch/netrc"
  CURL_HOME=$scratch COUCHDB_NETRC=$scratch/netrc COUCHDB_URL=http://$couchdb REGISTRY_DATABASE=$(setting REGISTRY_DATABASE) \
    SIDECAR_USER=$couchdb_user SIDECAR_PASSWORD_FILE=$dir/couchdb-password \
    bash "$deploy/couchdb/setup.sh" "${databases[@]}" | sed 's/^setup:/& CouchDB:/' || fail "CouchDB is not prepared"
}

# registry_knows NAMESPACE
registry_knows() {
  local path
  path="$(setting REGISTRY_DATABASE)/_all_docs?limit=1&startkey=%22$1~%22"
  [ "$(couchdb_status "$scratch/.curlrc" "$path")" = 200 ] || fail "cannot read the registry"
  grep -qF "\"$1~" "$scratch/answer"
}
