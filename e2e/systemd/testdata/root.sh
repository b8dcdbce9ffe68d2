#!/usr/bin/env bash
# Builds the root file system of the virtual machine in an empty folder, and packs it as an initramfs.
#
#   root.sh FOLDER BINARY INITRAMFS
set -euo pipefail
shopt -s nullglob extglob
umask 022
root=$1 guest=$PWD/.cache/guest units=$1/etc/systemd/system

# program FILE PATH: copies a program, and the libraries that it needs.
program() {
  install -D "$1" "$root$2"
  { LD_LIBRARY_PATH=$(echo "$guest"/usr/lib/*/systemd) ldd "$1" || true; } |
    awk '$2 == "=>" { print $3 } $1 ~ /^\// { print $1 }' |
    while read -r library; do install -CD "$library" "$root${library#"$guest"}"; done
}

chmod 755 "$root"
mkdir -p "$root"/{usr/{bin,lib},dev,proc,sys,run,tmp,var/{lib,tmp}} "$units/service.d"
ln -s usr/bin usr/lib "$root"
for name in busybox sh node amqp-consume; do program "$(command -v $name)" /usr/bin/$name; done
for name in $(busybox --list); do [ -e "$root/bin/$name" ] || ln -s busybox "$root/bin/$name"; done
for file in "$guest"{,/usr}/{bin/@(systemctl),lib/systemd/systemd?(-executor)}; do program "$file" "${file#"$guest"}"; done
# Debian's Node reads these parts of itself at its start.
for part in /usr/share/nodejs/@(acorn|acorn-walk|cjs-module-lexer|minimatch|undici); do cp -rL --parents "$part" "$root"; done

program "$2" /usr/local/bin/fencerider
install e2e/systemd/testdata/worker.js "$root/usr/local/bin/worker"
cp deploy/systemd/*.service "$units"

modules=("$guest"{,/usr}/lib/modules/*)
find "${modules[0]}" -regex '.*/\(virtio\|net_failover\|failover\|dimlib\)[^/]*\.ko.*' \
  -exec install -Dt "$root/lib/modules/${modules[0]##*/}" {} +
install /dev/stdin "$root/init" <<'INIT'
#!/bin/sh -e
depmod
modprobe -a virtio_pci virtio_console virtio_net || true # a kernel may have some of them built in
ip address add 10.0.2.15/24 dev eth0
ip link set eth0 up
exec /lib/systemd/systemd --unit=shell.service
INIT

printf '%s\n' root:x:0:0::/: worker-a:x:999:999::/: >"$root/etc/passwd"
printf '%s\n' root:x:0: worker-a:x:999: >"$root/etc/group"
touch "$root"/etc/{machine-id,os-release}
for target in sysinit basic multi-user; do echo '[Unit]' >"$units/$target.target"; done
cat >"$units/shell.service" <<'UNIT'
[Service]
ExecStart=/bin/sh -c 'exec <>/dev/hvc0 >&0 2>&0; stty raw -echo; echo status=0; exec sh +i'
UNIT
# The machine has no journal. Its speed must not decide when a process ends.
cat >"$units/service.d/test.conf" <<'UNIT'
[Service]
StandardOutput=append:/run/%N.log
TimeoutStopSec=infinity
WatchdogSec=0
UNIT

cd "$root"
find . | busybox cpio -o -H newc -R 0:0 >"$3"
