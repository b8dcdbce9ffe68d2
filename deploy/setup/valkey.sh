# shellcheck shell=bash disable=SC2034,SC2154 # the parts of setup.sh share their variables
# Gives Valkey durable settings and the sidecars' user. A Valkey that already accepts that user stays as it is.

valkey_is_prepared=false

# escaped TEXT: prints a word of an inline command.
escaped() { printf '"%s"' "$(printf %s "$1" | od -An -vtx1 | tr -d '\n' | sed 's/ /\\x/g')"; }

# ask_valkey USER PASSWORD COMMAND: prints the texts of the reply, and fails at an error. It speaks Valkey's inline
# protocol, since valkey-cli takes a password only from its arguments or its environment, and may not be installed.
ask_valkey() {
  local host=${valkey%:*} reply
  # shellcheck disable=SC2016 # the inner shell expands these
  reply=$(printf 'AUTH %s %s\r\n%s\r\nQUIT\r\n' "$(escaped "$1")" "$(escaped "$2")" "$3" |
    timeout 30 bash -c 'exec 3<>"/dev/tcp/$0/$1" && cat >&3 && head -c 1000000 <&3' "${host//[][]/}" "${valkey##*:}" 2>/dev/null |
    tr -d '\r\0') || true
  [[ $reply == [+-]* ]] || { echo "no answer of a Valkey within 30 s"; return 1; }
  # The text of an error can repeat the command, so only its code is shown.
  if sed -n 1,2p <<<"$reply" | grep -om1 '^-[A-Z]*' | tr -d -; then return 1; fi
  sed '1d; $d; /^[$*]/d' <<<"$reply"
}

as_valkey_admin() { ask_valkey "$valkey_admin" "$valkey_admin_password" "$1"; }

valkey_accepts_sidecars() { [ -s "$dir/valkey-password" ] && ask_valkey "$valkey_user" "$(<"$dir/valkey-password")" PING >/dev/null; }

valkey_info() { sed -n "s/^$1://p" <<<"$valkey_state"; }

valkey_setting() { as_valkey_admin "CONFIG GET $1" | sed -n 2p; }

check_valkey() {
  local version account by_hand='see docs/setup.md#by-hand'
  if valkey_accepts_sidecars; then valkey_is_prepared=true; return; fi
  [[ $(setting NAMESPACE) == fencerider* ]] || refuse "the shipped user of Valkey needs a FENCERIDER_NAMESPACE that begins with fencerider"
  [ -z "$start_valkey" ] || return 0
  valkey_admin_password=$(admin_password Valkey "$valkey_admin" "$valkey_password_file")
  valkey_state=$(as_valkey_admin INFO) || refuse "cannot log in to Valkey at $valkey as $valkey_admin: $valkey_state"
  version=$(valkey_info valkey_version)
  [[ ${version%%.*} =~ ^([89]|[1-9][0-9])$ ]] || refuse "the server at $valkey is not Valkey 8.0 or later"
  [ "$(valkey_info role) $(valkey_info cluster_enabled) $(valkey_info connected_slaves)" = "master 0 0" ] ||
    refuse "Valkey at $valkey is one of several nodes, and each needs the user and the settings; $by_hand"
  { account=$(as_valkey_admin "ACL GETUSER $valkey_user") && valkey_acl_file=$(valkey_setting aclfile); } ||
    refuse "$valkey_admin may not use ACL and CONFIG at Valkey; $by_hand"
  [ -z "$account" ] || refuse_other_password Valkey "$valkey_user" valkey-password
}

save_valkey() { as_valkey_admin 'CONFIG REWRITE' >/dev/null && { [ -z "$valkey_acl_file" ] || as_valkey_admin 'ACL SAVE' >/dev/null; }; }

# check_valkey_can_save is the last check, since Valkey writes its present settings for it.
check_valkey_can_save() {
  $valkey_is_prepared || [ -n "$start_valkey" ] || save_valkey ||
    refuse "Valkey would forget the setup at its restart: it has no configuration file, or may not write that or its ACL file"
}

# set_valkey NAME VALUE
set_valkey() {
  local old
  old=$(valkey_setting "$1") || fail "cannot read $1 of Valkey"
  [ "$old" != "$2" ] || return 0
  as_valkey_admin "CONFIG SET $1 $2" >/dev/null || fail "Valkey has refused $1 $2"
  say "Valkey: set $1 to $2; it was $old"
}

valkey_users() {
  sed "s/@PASSWORD_SHA256@/$(sha256sum <"$dir/valkey-password" | cut -c1-64)/; s/^user fencerider/user $valkey_user/" "$deploy/valkey/users.acl"
}

start_new_valkey() {
  create "$dir/valkey.conf" 644 <"$deploy/valkey/valkey.conf"
  create "$dir/users.acl" 644 < <(valkey_users)
  bash -ec "$start_valkey" || fail "the command that starts Valkey has failed"
  local deadline=$((SECONDS + 120))
  until valkey_accepts_sidecars; do
    [ $SECONDS -lt $deadline ] || fail "Valkey at $valkey has not accepted the user $valkey_user within 120 s"
    sleep 0.5
  done
  say "Valkey: started"
}

prepare_valkey() {
  if $valkey_is_prepared; then say "Valkey: unchanged"; return; fi
  if [ -n "$start_valkey" ]; then start_new_valkey; return; fi
  # Whoever has turned the append-only file on has chosen everysec, which sidecars accept.
  [ "$(valkey_setting appendonly) $(valkey_setting appendfsync)" = "yes everysec" ] || set_valkey appendfsync always
  set_valkey appendonly yes
  set_valkey maxmemory-policy noeviction
  # A limit could stop other programs that keep data there.
  if [ "$(valkey_info maxmemory)" = 0 ] && [ -z "$(valkey_info 'db[0-9]*')" ]; then set_valkey maxmemory 400mb; fi
  as_valkey_admin "$(valkey_users | sed -n '/^user default /!s/^user/ACL SETUSER/p')" >/dev/null || fail "Valkey has refused the user $valkey_user"
  if ! save_valkey; then
    # With the user, a repetition would take this Valkey for prepared.
    as_valkey_admin "ACL DELUSER $valkey_user" >/dev/null || true
    fail "Valkey cannot save its settings"
  fi
  say "Valkey: created the user $valkey_user"
}
