#!/usr/bin/env bash
# Installs packages of Debian without starting their servers. This is the only step of `make demo`
# and `make test` that runs as root.
#
#   apt.sh [--backports] PACKAGE...
#
# With --backports, the packages come from the backports of Debian 12.
set -euo pipefail

# Packages ask this program whether they may start a server. DPKG_ROOT is empty on a running system.
policy=${DPKG_ROOT:-}/usr/sbin/policy-rc.d
# The program says no only to processes that have this variable. So it is harmless where SIGKILL or
# a power failure leaves it behind.
export FENCERIDER_INSTALLS_PACKAGES=1
sources=

apt() { DEBIAN_FRONTEND=noninteractive apt-get -o DPkg::Lock::Timeout=300 ${sources:+-o "Dir::Etc::sourcelist=$sources"} -qq "$@" 9<&-; }

# mirror prints the address of the Debian mirror that this machine uses.
mirror() {
  { cat /etc/apt/sources.list /etc/apt/sources.list.d/*.list 2>/dev/null |
      awk '$1 == "deb" { for (i = 2; i <= NF; i++) if ($i ~ /^https?:/) { print $i; exit } }'
    cat /etc/apt/sources.list.d/*.sources 2>/dev/null | awk '$1 == "URIs:" { print $2; exit }'
  } | awk 'NR == 1' # head would end before the second line is written, which counts as a failure
}

# clean_up removes the files of this script. A policy of the machine's administrator stays.
clean_up() {
  if grep -qs FENCERIDER_INSTALLS_PACKAGES "$policy"; then rm -f "$policy"; fi
  rm -f "$sources"
}

# One installation at a time: the first one to end would remove the policy of the other.
exec 9<"$(dirname "$policy")"
flock -w 1800 9 || { echo "apt.sh: another installation has not ended in 30 minutes" >&2; exit 1; }
trap clean_up EXIT
trap 'exit 129' HUP
trap 'exit 130' INT
trap 'exit 143' TERM
if [ ! -e "$policy" ] && [ ! -L "$policy" ]; then
  cat >"$policy" <<'POLICY'
#!/bin/sh
# Fencerider's deploy/apt.sh keeps this file while it installs packages. It is safe to remove.
[ -z "$FENCERIDER_INSTALLS_PACKAGES" ] || exit 101
POLICY
  chmod 755 "$policy"
fi

if [ "${1:-}" = --backports ]; then
  shift
  set -- "${@/%//bookworm-backports}"
  sources=$(mktemp --suffix=.list)
  # apt reads this list instead of sources.list, so the list repeats the lines of that file.
  cat /etc/apt/sources.list >"$sources" 2>/dev/null || true
  echo "deb [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] $(mirror) bookworm-backports main" >>"$sources"
fi
apt update
apt install -y --no-install-recommends "$@" >/dev/null
