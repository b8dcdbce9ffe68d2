#!/usr/bin/env bash
# Real services for the tests and the demo, on a bare Debian 12 or 13.
#
#   services.sh install      install what is missing (as root, or with sudo)
#   services.sh compiler     install Go alone
#   services.sh basics       install the few tools that `make test` needs
#   services.sh tools        install those, and the clients and tools of all other tests
#   services.sh start DIR [CONF]
#                            start Valkey, RabbitMQ with a configuration, and a CouchDB in DIR
#   services.sh env DIR      print the environment that tests read
#   services.sh status DIR   say which servers run
#   services.sh stop DIR     stop the servers; DIR stays
#   services.sh broker DIR [CONF [PLUGIN]]
#                            start a RabbitMQ alone, with a configuration and a
#                            plugin, or start the one in DIR again
#   services.sh ctl DIR COMMAND...
#                            rabbitmqctl of the RabbitMQ in DIR
#
# The CouchDB is the first that is found: FENCERIDER_TEST_COUCHDB_URL, /opt/couchdb, a container that starts, conda-forge's,
# or PouchDB Server. FENCERIDER_TEST_COUCHDB chooses another one: installed, container, conda-forge or pouchdb.
# With FENCERIDER_TEST_SERVICES=latest, Valkey and RabbitMQ come from conda-forge; with a version such as 3.13, RabbitMQ does.
# With FENCERIDER_TEST_WRAPPER=1, root's ctl goes through Debian's /usr/sbin/rabbitmqctl.
# Every start takes free ports and keeps everything in DIR, so several can run
# side by side. Nothing listens anywhere but on 127.0.0.1.
set -euo pipefail

# shellcheck source=deploy/programs.sh
. "$(dirname "${BASH_SOURCE[0]}")/programs.sh"

# free_port prints a port that nothing listens on. The range is below the one from which the
# kernel takes ports for clients. Some servers listen only seconds after their start, so a
# directory reserves the port until then, and two starts side by side choose different ports.
free_port() {
  local p
  find /tmp -maxdepth 1 -name 'fencerider-port-*' -mmin +10 -exec rmdir {} + 2>/dev/null || true
  while :; do
    p=$((20000 + RANDOM % 10000))
    mkdir "/tmp/fencerider-port-$p" 2>/dev/null || continue
    echo "/tmp/fencerider-port-$p" >>"$dir/ports"
    if ! (exec 3<>"/dev/tcp/127.0.0.1/$p") 2>/dev/null; then
      echo "$p"
      return
    fi
  done
}

# not_up WHAT WHY PIDFILE: prints the last log lines of a server that did not start, and exits.
not_up() {
  local base
  base=$(dirname "$3")
  find "$base" -maxdepth 2 \( -name out -o -name log -o -name '*.log' \) -type f -size +0 -exec tail -n 15 {} + >&2 || true
  die "$1 $2; what it has said last stands above"
}

# await WHAT SECONDS PIDFILE COMMAND...: repeats the command until it succeeds. It exits when the
# process has ended or the time is over.
await() {
  local what=$1 end=$((SECONDS + $2)) pid=$3
  shift 3
  while ((SECONDS < end)); do
    "$@" >/dev/null 2>&1 && return 0
    if [ -s "$pid" ] && ! alive "$pid"; then not_up "$what" "has ended at its start" "$pid"; fi
    sleep 0.1
  done
  not_up "$what" "did not come up in time" "$pid"
}

# alive PIDFILE: succeeds when the process exists and is no zombie.
alive() {
  local pid
  pid=$(cat "$1" 2>/dev/null) || return 1
  [ -n "$pid" ] && [ -e "/proc/$pid/stat" ] && ! grep -qs '^State:.Z' "/proc/$pid/status"
}

start_valkey() {
  local port password
  port=$(free_port)
  password=$(openssl rand -hex 16)
  mkdir -p "$dir/valkey"
  sed "s/@PASSWORD_SHA256@/$(printf %s "$password" | sha256sum | cut -d' ' -f1)/" "$here/valkey/users.acl" >"$dir/valkey/users.acl"
  local admin
  admin=$(openssl rand -hex 16)
  echo "user admin on #$(printf %s "$admin" | sha256sum | cut -d' ' -f1) ~* &* +@all" >>"$dir/valkey/users.acl"
  # A setup lets Valkey rewrite its file.
  cat "$here/valkey/valkey.conf" >"$dir/valkey/valkey.conf"
  valkey-server "$dir/valkey/valkey.conf" --bind 127.0.0.1 --port "$port" --dir "$dir/valkey" --aclfile "$dir/valkey/users.acl" \
    --daemonize yes --pidfile "$dir/valkey/pid" --logfile "$dir/valkey/log" >/dev/null
  await Valkey 30 "$dir/valkey/pid" valkey-cli -p "$port" --user admin --pass "$admin" --no-auth-warning ping
  {
    echo "export FENCERIDER_TEST_VALKEY_URL=valkey://fencerider:$password@127.0.0.1:$port"
    echo "export FENCERIDER_TEST_VALKEY_ADMIN_URL=valkey://admin:$admin@127.0.0.1:$port"
    echo "export FENCERIDER_TEST_VALKEY_SERVER=$(command -v valkey-server)"
  } >>"$dir/env"
  say "Valkey $(valkey-server --version | sed 's/.*v=\([0-9.]*\).*/\1/') on port $port"
}

# rabbit_env sets the environment of the private RabbitMQ node, which has an epmd of its own.
rabbit_env() {
  local base=$dir/rabbitmq
  # shellcheck disable=SC1091
  . "$base/node.env"
  export HOME=$base/home ERL_EPMD_PORT ERL_EPMD_ADDRESS=127.0.0.1 RABBITMQ_NODENAME=fencerider@localhost
  export RABBITMQ_NODE_IP_ADDRESS=127.0.0.1 RABBITMQ_NODE_PORT RABBITMQ_DIST_PORT LANG=C.UTF-8
  export RABBITMQ_MNESIA_BASE=$base/mnesia RABBITMQ_LOG_BASE=$base/log RABBITMQ_PID_FILE=$base/pid
  export RABBITMQ_ENABLED_PLUGINS_FILE=$base/enabled_plugins RABBITMQ_CONFIG_FILE=$base/rabbitmq.conf
  export RABBITMQ_CONF_ENV_FILE=/dev/null RABBITMQ_GENERATED_CONFIG_DIR=$base/gen RABBITMQ_FEATURE_FLAGS_FILE=$base/feature_flags
  # A node that is killed writes its crash dump into its own directory.
  export ERL_CRASH_DUMP=$base/erl_crash.dump ERL_CRASH_DUMP_SECONDS=0
  export RABBITMQ_SERVER_ADDITIONAL_ERL_ARGS="-kernel inet_dist_use_interface {127,0,0,1}"
  # With a scheduler for each processor, rabbitmqctl takes twice as much time of the processors. It gives
  # its turn away often, so it runs in a session of its own, which gets its share of a busy machine.
  export RABBITMQ_CTL_ERL_ARGS="+S 1 +sbwt none +sbwtdcpu none +sbwtdio none"
  choose_services
  [ -x "$rabbit_home/sbin/rabbitmq-server" ] || die "there is no RabbitMQ in $rabbit_home"
}

# prepare_rabbit [CONF [PLUGIN]]: writes the files of a node that has not run yet.
prepare_rabbit() {
  local base=$dir/rabbitmq
  mkdir -p "$base"/{home,mnesia,log}
  {
    printf 'RABBITMQ_NODE_PORT=%s\nRABBITMQ_DIST_PORT=%s\nERL_EPMD_PORT=%s\n' "$(free_port)" "$(free_port)" "$(free_port)"
    # Later commands on this node must use the programs that it was started with.
    echo "FENCERIDER_TEST_SERVICES=${FENCERIDER_TEST_SERVICES:-}"
  } >"$base/node.env"
  openssl rand -hex 16 | tr -d '\n' >"$base/home/.erlang.cookie"
  chmod 400 "$base/home/.erlang.cookie"
  echo "[${2:-}]." >"$base/enabled_plugins"
  cat "${1:-/dev/null}" >"$base/rabbitmq.conf"
}

start_rabbit() {
  local base=$dir/rabbitmq
  (
    rabbit_env
    # The job below may empty the file only after await_rabbit has found the last start's line in it.
    : >"$base/out"
    setsid "$rabbit_home/sbin/rabbitmq-server" >"$base/out" 2>&1 </dev/null &
    echo $! >"$base/leader"
  )
}

# await_rabbit waits for what the server prints at the end of its start. rabbitmqctl would be a
# second virtual machine, which takes longer to start on a busy machine than the server.
await_rabbit() {
  local base=$dir/rabbitmq port
  (
    rabbit_env
    await RabbitMQ 120 "$base/leader" grep 'broker.* completed with' "$base/out"
  )
  # shellcheck disable=SC1091
  port=$(. "$base/node.env" && echo "$RABBITMQ_NODE_PORT")
  echo "export FENCERIDER_TEST_AMQP_URL=amqp://guest:guest@127.0.0.1:$port/" >>"$dir/env"
  say "RabbitMQ $(rabbit_env && basename "$rabbit_home"/plugins/rabbit-[0-9]* .ez | sed 's/rabbit-//') on port $port"
}

# couchdb_env sets the environment of a private CouchDB. Its node has the same name as
# any other CouchDB on this machine, so it is registered at an epmd of its own.
couchdb_env() {
  ERL_EPMD_PORT=$(cat "$dir/couchdb/epmd")
  export ERL_EPMD_PORT ERL_EPMD_ADDRESS=127.0.0.1 HOME=$dir/couchdb
  export ERL_CRASH_DUMP=$dir/couchdb/erl_crash.dump ERL_CRASH_DUMP_SECONDS=0
}

# run_couchdb HOME PORT PASSWORD: starts the CouchDB whose release is in HOME.
#
# Compression is off, since conda-forge's build (3.3.1) cannot read some documents that it has
# compressed with snappy, the default. A document with a list of 17 equal words shows the fault.
run_couchdb() {
  local base=$dir/couchdb
  [ -x "$1/bin/couchdb" ] || die "there is no CouchDB in $1"
  echo "$1" >"$base/home"
  free_port >"$base/epmd"
  mkdir -p "$base/data"
  cp -r "$1/etc" "$base/etc"
  cat >"$base/etc/local.d/fencerider.ini" <<INI
[couchdb]
single_node = true
database_dir = $base/data
view_index_dir = $base/data
uri_file = $base/uri
file_compression = none
[cluster]
n = 1
[chttpd]
port = $2
bind_address = 127.0.0.1
[admins]
admin = $3
[log]
writer = file
file = $base/log
INI
  (
    couchdb_env
    # Schedulers without work do not spin, since others need the processor.
    export ERL_FLAGS="+sbwt none +sbwtdcpu none +sbwtdio none -couch_ini $base/etc/default.ini $base/etc/default.d $base/etc/local.ini $base/etc/local.d"
    setsid "$1/bin/couchdb" >"$base/out" 2>&1 </dev/null &
    echo $! >"$base/pid"
  )
}

start_couchdb() {
  local port password url where name=couchdb
  mkdir -p "$dir/couchdb"
  password=$(openssl rand -hex 16)
  port=$(free_port)
  url=http://admin:$password@127.0.0.1:$port
  [ "$couchdb_kind" != container ] || try_couchdb_image "$dir/couchdb/container" "$port" "$password"
  case $couchdb_kind in
    url)
      url=$FENCERIDER_TEST_COUCHDB_URL
      where="at FENCERIDER_TEST_COUCHDB_URL"
      ;;
    installed)
      run_couchdb /opt/couchdb "$port" "$password"
      where="of /opt/couchdb on port $port"
      ;;
    container) where="in a container on port $port" ;;
    conda-forge)
      run_couchdb "$cache/couchdb/lib/couchdb" "$port" "$password"
      where="from conda-forge on port $port"
      ;;
    pouchdb)
      (cd "$here/pouchdb" && exec setsid node server.js "$port" admin "$password" >"$dir/couchdb/log" 2>&1 </dev/null) &
      echo $! >"$dir/couchdb/pid"
      name=pouchdb
      ;;
  esac
  await CouchDB 60 "$dir/couchdb/pid" curl -sf "$url/_up"
  {
    echo "export FENCERIDER_TEST_COUCHDB_URL='$url'"
    echo "export FENCERIDER_TEST_COUCHDB_KIND=$name"
  } >>"$dir/env"
  if [ $name = pouchdb ]; then
    say "PouchDB Server, which has CouchDB's API, in place of CouchDB on port $port"
  else
    say "CouchDB $(curl -s "$url" | sed 's/.*"version":"\([^"]*\)".*/\1/') $where"
  fi
}

start_services() {
  [ -e "$dir/env" ] && die "$dir is in use; stop it first"
  mkdir -p "$dir"
  chmod 700 "$dir"
  echo "export FENCERIDER_TEST_SERVICES=${FENCERIDER_TEST_SERVICES:-}" >"$dir/env"
  printf 'export FENCERIDER_TEST_SERVICES_DIR=%q\n' "$dir" >>"$dir/env"
  prepare_rabbit "$@"
  start_rabbit
  start_valkey
  start_couchdb
  await_rabbit
}

# broker [CONF [PLUGIN]]: starts a RabbitMQ alone, and prepares it at the first start.
broker() {
  if [ ! -e "$dir/rabbitmq/node.env" ]; then
    mkdir -p "$dir"
    chmod 700 "$dir"
    prepare_rabbit "$@"
  fi
  : >"$dir/env"
  start_rabbit
  await_rabbit
}

# control COMMAND...: runs rabbitmqctl. Debian's wrapper changes to the user rabbitmq, who cannot read the node's cookie.
control() {
  rabbit_env
  local program=$rabbit_home/sbin/rabbitmqctl
  if [ -n "${FENCERIDER_TEST_WRAPPER:-}" ]; then
    program=/usr/sbin/rabbitmqctl
    RABBITMQ_CTL_ERL_ARGS+=" -setcookie $(<"$HOME/.erlang.cookie")"
  fi
  # Longer than the 2 minutes that fencerider waits for rabbitmqctl, so that its own timeout decides a test.
  setsid -w timeout 180 "$program" "$@"
}

# kill_pid PIDFILE [leader]: sends SIGTERM to the process group, or to its leader alone, and SIGKILL to the
# group after 30 seconds.
kill_pid() {
  local pid end=$((SECONDS + 30))
  alive "$1" || return 0
  pid=$(cat "$1")
  if [ "${2:-}" = leader ]; then kill "$pid"; else kill -- "-$pid"; fi 2>/dev/null || true
  while ((SECONDS < end)); do
    alive "$1" || return 0
    sleep 0.1
  done
  kill -9 -- "-$pid" 2>/dev/null || true
}

stop_services() {
  [ -d "$dir" ] || return 0
  if [ -s "$dir/couchdb/container" ]; then docker stop "$(cat "$dir/couchdb/container")" >/dev/null || true; fi
  kill_pid "$dir/couchdb/pid"
  if [ -e "$dir/couchdb/epmd" ]; then
    (
      couchdb_env
      set -- "$(cat "$dir/couchdb/home")"/erts-*/bin/epmd
      "$1" -kill
    ) >/dev/null 2>&1 || true
  fi
  kill_pid "$dir/valkey/pid"
  if [ -e "$dir/rabbitmq/node.env" ]; then
    (
      rabbit_env
      # The leader is a script that passes the signal on to the broker, and waits for its end. rabbitmqctl
      # would need a virtual machine of its own, and cannot reach a broker that is still starting.
      kill_pid "$dir/rabbitmq/leader" leader
      epmd -kill >/dev/null 2>&1 || true
    )
  fi
  xargs -a "$dir/ports" rmdir 2>/dev/null || true
  rm -f "$dir/env" "$dir/ports"
  say "stopped"
}

status_services() {
  local name
  [ -e "$dir/env" ] || { say "nothing was started in $dir"; return 1; }
  for name in valkey rabbitmq couchdb; do
    if alive "$dir/$name/pid"; then echo "$name: running"; elif [ -s "$dir/$name/container" ]; then echo "$name: container"; else echo "$name: not running"; fi
  done
}

command=${1:-}
dir=${2:-}
case $command in
  install) install_services ;;
  compiler) install_go ;;
  basics) install_basics ;;
  tools) install_tools ;;
  start | stop | status | env | broker | ctl)
    [ -n "$dir" ] || die "$command needs a directory"
    mkdir -p "$(dirname "$dir")"
    dir=$(cd "$(dirname "$dir")" && pwd)/$(basename "$dir")
    case $command in
      start)
        install_services
        start_services "${@:3}"
        ;;
      broker) broker "${@:3}" ;;
      ctl) control "${@:3}" ;;
      stop) stop_services ;;
      status) status_services ;;
      env) cat "$dir/env" ;;
    esac
    ;;
  *) sed -n '2,22s/^# \{0,1\}//p' "${BASH_SOURCE[0]}" >&2; exit 2 ;;
esac
