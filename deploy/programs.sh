# Other scripts source this file. It finds the programs that they need, and installs missing ones.
# shellcheck shell=bash

here=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
cache=$(dirname "$here")/.cache
# Debian installs servers in /usr/sbin, which is in the PATH of root only.
PATH=$PATH:/usr/sbin:/sbin

say() { printf 'services: %s\n' "$*" >&2; }
die() { say "error: $*"; exit 1; }

# missing PROGRAM...: succeeds when at least one of the programs is not installed.
missing() {
  local p
  for p in "$@"; do command -v "$p" >/dev/null 2>&1 || return 0; done
  return 1
}

# install [--backports] PACKAGE...: announces and installs packages of Debian.
install() {
  [ $# -gt 0 ] || return 0
  local names=$* as_root=()
  names=${names#--backports }
  if [ "$(id -u)" != 0 ]; then
    if missing sudo; then die "packages are missing, and so is sudo; run as root: $here/apt.sh $*"; fi
    as_root=(sudo)
  fi
  say "installing $names${as_root:+, with sudo}"
  "${as_root[@]}" "$here/apt.sh" "$@" || die "$names could not be installed"
}

# bookworm succeeds on Debian 12, which has Valkey and a recent Go in its backports only.
bookworm() { grep -qsx 'VERSION_CODENAME=bookworm' /etc/os-release; }

# install_go installs a Go that can fetch the one that go.mod names, and a C compiler for it.
install_go() {
  local want=()
  missing gcc && want+=(gcc libc6-dev)
  [ -e /etc/ssl/certs/ca-certificates.crt ] || want+=(ca-certificates)
  install "${want[@]}"
  if ! missing go || [ -x /usr/local/go/bin/go ]; then return 0; fi
  if bookworm; then install --backports golang-go golang-src golang-1.23-go golang-1.23-src; else install golang-go golang-src; fi
}

install_valkey() {
  missing valkey-server valkey-cli || return 0
  if bookworm; then install --backports valkey-server valkey-tools; else install valkey-server valkey-tools; fi
}

# conda prints the program that installs packages of conda-forge, if there is one.
conda() { type -P micromamba || type -P mamba || type -P conda; }

# conda_install NAME PACKAGE...: installs packages of conda-forge in .cache/NAME, once.
# Several starts at the same time wait for the first one.
conda_install() {
  local prefix=$cache/$1 program
  shift
  program=$(conda) || { say "micromamba, mamba or conda is needed for $*"; return 1; }
  mkdir -p "$cache"
  (
    flock 9
    [ ! -e "$prefix/.complete" ] || exit 0
    say "installing $* from conda-forge"
    rm -rf "$prefix"
    # Without these settings, conda lists the folder in the user's home.
    export CONDA_REGISTER_ENVS=false MAMBA_REGISTER_ENVS=false
    "$program" create -y -q -p "$prefix" --override-channels -c conda-forge "$@" >"$prefix.log" 2>&1 || { tail -n 20 "$prefix.log" >&2; exit 1; }
    touch "$prefix/.complete"
  ) 9>"$prefix.lock"
}

# choose_couchdb sets couchdb_kind: the first CouchDB that is at hand, or the one that
# FENCERIDER_TEST_COUCHDB names.
choose_couchdb() {
  couchdb_kind=${FENCERIDER_TEST_COUCHDB:-}
  case $couchdb_kind in
    installed | container | conda-forge | pouchdb) return ;;
    "") ;;
    *) die "FENCERIDER_TEST_COUCHDB is '$couchdb_kind'; it can be installed, container, conda-forge or pouchdb" ;;
  esac
  if [ -n "${FENCERIDER_TEST_COUCHDB_URL:-}" ]; then couchdb_kind=url
  elif [ -x /opt/couchdb/bin/couchdb ]; then couchdb_kind=installed
  elif command -v docker >/dev/null 2>&1 && timeout 5 docker info >/dev/null 2>&1; then couchdb_kind=container
  else choose_couchdb_package; fi
}

# choose_couchdb_package sets couchdb_kind to a CouchDB that can be installed.
choose_couchdb_package() {
  if conda >/dev/null; then couchdb_kind=conda-forge; else couchdb_kind=pouchdb; fi
}

# Podman resolves no short name of an image.
couchdb_image=docker.io/library/couchdb:3.5

# run_couchdb_image FILE PORT PASSWORD: starts CouchDB in a container, and writes the container's id to FILE. It fails
# if the image is not there in ten minutes, or the server does not answer in one more.
run_couchdb_image() {
  say "starting $couchdb_image; the first run also pulls it"
  timeout --foreground 600 docker run -d --rm -p "127.0.0.1:$2:5984" -e COUCHDB_USER=admin -e COUCHDB_PASSWORD="$3" \
    "$couchdb_image" >"$1" || return 1
  local end=$((SECONDS + 60))
  until curl -sf -m 5 -o /dev/null "http://admin:$3@127.0.0.1:$2/_up"; do
    ((SECONDS < end)) && docker inspect "$(cat "$1")" >/dev/null 2>&1 || return 1
    sleep 0.5
  done
}

# try_couchdb_image FILE PORT PASSWORD: is run_couchdb_image. If that fails, it chooses and installs the next CouchDB.
try_couchdb_image() {
  ! run_couchdb_image "$@" || return 0
  [ ! -s "$1" ] || docker rm -f "$(cat "$1")" >/dev/null 2>&1 || true
  rm -f "$1"
  local failure="$couchdb_image could not be pulled or started"
  [ -z "${FENCERIDER_TEST_COUCHDB:-}" ] || die "$failure; without FENCERIDER_TEST_COUCHDB, another CouchDB takes its place"
  choose_couchdb_package
  say "$failure; taking $couchdb_kind instead"
  install_couchdb
}

# install_couchdb installs the chosen CouchDB, if it comes from conda-forge or npm.
install_couchdb() {
  if [ "$couchdb_kind" = conda-forge ] && ! conda_install couchdb 'couchdb>=3.3'; then
    die "CouchDB could not be installed from conda-forge; FENCERIDER_TEST_COUCHDB=pouchdb takes PouchDB Server in its place"
  fi
  [ "$couchdb_kind" = pouchdb ] || return 0
  if missing node npm; then install nodejs npm; fi
  if [ ! -e "$here/pouchdb/node_modules/.complete" ]; then
    say "installing PouchDB Server from npm"
    (cd "$here/pouchdb" && npm ci --omit=optional --no-audit --no-fund --loglevel=error >&2 && touch node_modules/.complete)
  fi
}

# choose_services sets where the programs of Valkey and RabbitMQ are. They are Debian's. With
# FENCERIDER_TEST_SERVICES=latest they are those of conda-forge, which are years newer. A version such as 3.13 takes that
# RabbitMQ from conda-forge.
# shellcheck disable=SC2034 # services.sh uses it
choose_services() {
  case ${FENCERIDER_TEST_SERVICES:-} in
    "") rabbit_home=$(echo /usr/lib/rabbitmq/lib/rabbitmq_server-*) ;;
    latest)
      rabbit_home=$cache/latest/lib/rabbitmq
      PATH=$cache/latest/bin:$PATH
      ;;
    [0-9].[0-9]*)
      rabbit_home=$cache/rabbitmq-$FENCERIDER_TEST_SERVICES/lib/rabbitmq
      PATH=$cache/rabbitmq-$FENCERIDER_TEST_SERVICES/bin:$PATH
      ;;
    *) die "FENCERIDER_TEST_SERVICES is '$FENCERIDER_TEST_SERVICES'; it can be latest, a version of RabbitMQ such as 3.13, or empty" ;;
  esac
}

# install_services installs the servers, and Go.
install_services() {
  local want=()
  choose_services
  choose_couchdb
  missing curl && want+=(curl)
  missing openssl && want+=(openssl)
  if [ "${FENCERIDER_TEST_SERVICES:-}" = latest ]; then
    conda_install latest 'rabbitmq-server>=4.2' 'valkey-server>=9.1' || die "the latest RabbitMQ and Valkey come from conda-forge"
  elif [ -n "${FENCERIDER_TEST_SERVICES:-}" ]; then
    conda_install "rabbitmq-$FENCERIDER_TEST_SERVICES" "rabbitmq-server=$FENCERIDER_TEST_SERVICES" ||
      die "RabbitMQ $FENCERIDER_TEST_SERVICES could not be installed from conda-forge"
  else
    missing rabbitmq-server && want+=(rabbitmq-server)
  fi
  install "${want[@]}"
  install_go
  install_valkey
  install_couchdb
}

# install_linters installs the linters, and sets golangci_lint to the command of golangci-lint. Without
# conda-forge, Go builds the same version, which takes minutes.
#
# golangci-lint caches results with the paths of files. A cache that several checkouts share also
# reports files of removed checkouts, whose exceptions (nolint) it cannot read. So each checkout has
# its own cache.
# shellcheck disable=SC2034 # check.sh uses it
install_linters() {
  local want=()
  missing shellcheck && want+=(shellcheck)
  /usr/bin/python3 -c 'import mypy, pyflakes' 2>/dev/null || want+=(mypy pyflakes3)
  missing node npm && want+=(nodejs npm)
  install "${want[@]}"
  if ! cmp -s "$here"/../.tools/{package-lock.json,node_modules/.complete}; then
    say "installing TypeScript from npm"
    (cd "$here/../.tools" && npm ci --loglevel=error >&2 && cp package-lock.json node_modules/.complete)
  fi
  export GOLANGCI_LINT_CACHE=$cache/golangci-lint-results
  local version
  version=$(awk '$1 == "github.com/golangci/golangci-lint/v2" { print substr($2, 2) }' "$here/../.tools/go.mod")
  if conda >/dev/null && conda_install golangci-lint "golangci-lint=$version"; then
    golangci_lint=("$cache/golangci-lint/bin/golangci-lint")
  else
    golangci_lint=(go tool -modfile=.tools/go.mod golangci-lint)
  fi
}

# install_demo installs the clients that the demo's workers and the README's "Try it" use.
install_demo() {
  local want=()
  missing nc.openbsd && want+=(netcat-openbsd)
  missing amqp-publish && want+=(amqp-tools)
  /usr/bin/python3 -c 'import pika' 2>/dev/null || want+=(python3-pika)
  install "${want[@]}"
}

# install_basics installs what the tests of `make test` run besides the servers.
install_basics() {
  local want=()
  missing git && want+=(git)
  missing python3 && want+=(python3)
  missing node && want+=(nodejs)
  install "${want[@]}"
}

# unpack_guest puts Debian's kernel and systemd into .cache/guest, once, for the virtual machine of e2e/systemd. They
# are not installed, since that would change how this machine boots.
unpack_guest() {
  local guest=$cache/guest
  mkdir -p "$cache"
  (
    flock 9
    [ ! -e "$guest/.complete" ] || exit 0
    say "unpacking Debian's kernel and systemd in $guest"
    rm -rf "$guest" && mkdir -p "$guest/apt/partial" && cd "$guest/apt" || exit 1
    # The machine's own package lists may be outdated, and only root can renew them.
    apt=(-qq -o "Dir::State::Lists=$PWD" -o "Dir::Cache=$PWD" -o "APT::Sandbox::User=$(id -un)")
    apt-get "${apt[@]}" update >&2 || exit 1
    kernel=$(apt-cache "${apt[@]}" depends "linux-image-cloud-$(dpkg --print-architecture)" | grep -om1 'linux-image-[0-9][^ ]*')
    apt-get "${apt[@]}" download "$kernel" systemd libsystemd-shared >&2 || exit 1
    for package in *.deb; do dpkg-deb -x "$package" "$guest" || exit 1; done
    rm -r "$guest/apt" && touch "$guest/.complete"
  ) 9>"$guest.lock" || die "Debian's kernel and systemd could not be unpacked"
}

# install_tools installs what only tests and benchmarks need: tools that check results, clients that
# run through a sidecar, and proxies to compare the sidecar with.
install_tools() {
  local want=()
  install_basics
  missing promtool && want+=(prometheus)
  missing chromium && want+=(chromium)
  missing jq && want+=(jq)
  missing nc.openbsd && want+=(netcat-openbsd)
  missing node npm && want+=(nodejs npm)
  [ -e /usr/share/common-lisp/source/drakma/drakma.asd ] && ! missing sbcl || want+=(sbcl cl-drakma cl-yason)
  missing amqp-publish && want+=(amqp-tools)
  # Debian installs these packages for its own Python only.
  /usr/bin/python3 -c 'import aio_pika, pika, kombu, celery' 2>/dev/null || want+=(python3-aio-pika python3-pika python3-kombu python3-celery)
  /usr/bin/python3 -c 'import requests' 2>/dev/null || want+=(python3-requests)
  /usr/bin/python3 -c 'import pip' 2>/dev/null || want+=(python3-pip)
  compgen -G '/usr/lib/postgresql/*/bin/initdb' >/dev/null || want+=(postgresql)
  /usr/bin/python3 -c 'import psycopg2' 2>/dev/null || want+=(python3-psycopg2)
  /usr/bin/python3 -c 'import django, gevent' 2>/dev/null || want+=(python3-django python3-gevent)
  ruby -e "require 'bunny'" 2>/dev/null || want+=(ruby ruby-bunny)
  [ -e /usr/lib/nginx/modules/ngx_http_lua_module.so ] || want+=(nginx-light libnginx-mod-http-lua)
  [ -x /usr/sbin/haproxy ] || want+=(haproxy)
  missing etcd && want+=(etcd-server)
  missing buildah crun busybox && want+=(buildah crun busybox-static)
  missing strace && want+=(strace)
  missing zsh && want+=(zsh)
  missing spin && want+=(spin)
  missing valgrind && want+=(valgrind)
  php -r "require 'PhpAmqpLib/autoload.php'; new AMQPConnection();" >/dev/null 2>&1 || want+=(php-cli php-amqplib php-amqp)
  [ -e /usr/share/php/Symfony/Component/Messenger/Bridge/Amqp/autoload.php ] ||
    want+=(php-xml php-symfony-{framework-bundle,console,messenger,amqp-messenger,serializer,property-access})
  case $(uname -m) in
    x86_64) missing qemu-system-x86_64 && want+=(qemu-system-x86) ;;
    aarch64) missing qemu-system-aarch64 && want+=(qemu-system-arm) ;;
  esac
  # This library brings the other libraries that systemd needs, and no program.
  compgen -G '/usr/lib/*/systemd/libsystemd-shared-*.so' >/dev/null || want+=(libsystemd-shared)
  install "${want[@]}"
}
