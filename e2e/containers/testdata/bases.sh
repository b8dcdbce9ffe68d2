#!/usr/bin/env bash
# Creates stand-ins for the base images of the Dockerfile, from programs of this machine. Go is mounted into the build.
#
#   bases.sh GO_IMAGE DEBIAN_IMAGE
set -euo pipefail
PATH=/usr/bin:/usr/sbin:$PATH

# begin starts an image with busybox.
begin() {
  container=$(buildah from scratch)
  root=$(buildah mount "$container")
  mkdir -p "$root"/{usr/bin,etc/ssl/certs}
  mkdir -m 1777 "$root/tmp"
  ln -s usr/bin "$root/bin"
  cp /etc/ssl/certs/ca-certificates.crt "$root/etc/ssl/certs/"
  echo 'hosts: files' >"$root/etc/nsswitch.conf"
  add busybox
  chroot "$root" /bin/busybox --install -s /usr/bin
}

# add_libraries FILE...: adds the shared libraries that the files need.
add_libraries() { { ldd "$@" 2>/dev/null || true; } | awk '/\(0x/' | { grep -o '/[^ ]*' || true; } | sort -u | xargs -r cp -L --parents -t "$root"; }

# add PROGRAM...: adds programs with their libraries.
add() {
  local program
  for program in "$@"; do
    program=$(type -P "$program")
    cp --remove-destination "$program" "$root/usr/bin/"
    add_libraries "$program"
  done
}

# finish IMAGE [OPTION...]: stores the image, with options of `buildah config`.
finish() {
  buildah config --env PATH=/usr/local/go/bin:/usr/local/bin:/usr/bin "${@:2}" "$container"
  buildah commit -q --rm "$container" "docker.io/library/$1"
}

begin
add bash find sed sort
finish "$1" --env HOME=/root --env GOPATH=/go --env GOPROXY=off --env GOTOOLCHAIN=local --env GOFLAGS=-trimpath

begin
add python3 curl amqp-publish amqp-declare-queue
python=$(python3 -c 'import sysconfig; print(sysconfig.get_path("stdlib"))')
tar -c --exclude='config-*' --exclude=test -C / "${python#/}" usr/lib/python3/dist-packages/pika | tar -x -C "$root"
add_libraries "$python"/lib-dynload/*.so
# This apt-get only checks that the image has the wanted packages.
cat >"$root/usr/bin/apt-get" <<'SCRIPT'
#!/bin/sh
for word; do
  case $word in
    update | install | -* | python3-pika | amqp-tools | curl) ;;
    *) echo "the stand-in for Debian lacks $word" >&2; exit 1 ;;
  esac
done
SCRIPT
chmod +x "$root/usr/bin/apt-get"
finish "$2"
