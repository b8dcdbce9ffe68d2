#!/usr/bin/env bash
# Runs `fencerider dead-letters` with rabbitmqctl:
#
#   dead-letters.sh keep QUEUE...     keep the rejected jobs of QUEUE in the queue QUEUE.dead
#   dead-letters.sh count QUEUE...    print how many jobs are there
#   dead-letters.sh resend QUEUE...   move those jobs back to QUEUE, each one once
#
# VHOST is the virtual host (/). RABBITMQCTL can be "docker exec -i rabbitmq rabbitmqctl", for example.
set -euo pipefail

if [ $# -lt 2 ] || [[ ! $1 =~ ^(keep|count|resend)$ ]]; then
  sed -n '2,/^set /s/^# \{0,1\}//p' "${BASH_SOURCE[0]}" >&2
  exit 2
fi
# shellcheck source=deploy/binary.sh
. "$(dirname "$(realpath "${BASH_SOURCE[0]}")")/../binary.sh"
export VHOST=${VHOST:-/}
run_fencerider dead-letters "$1" -- "${@:2}"
