#!/usr/bin/env bash
# Runs `fencerider dead-letters` with rabbitmqctl. docs/dead-letter-queues.md has the workers' side.
#
#   dead-letters.sh keep QUEUE...     keep the rejected jobs of QUEUE in the queue QUEUE.dead
#   dead-letters.sh count QUEUE...    print how many jobs are there
#   dead-letters.sh resend QUEUE...   move those jobs back to QUEUE, each one once
#
# QUEUE is a name, not a regular expression. VHOST is its virtual host, and / by default.
# RABBITMQCTL can be "docker exec -i rabbitmq rabbitmqctl", for example. No password or plugin is needed.
# resend also needs the address of RabbitMQ, as in FENCERIDER_AMQP_URL=amqp://rabbit.internal:5672.
#
# keep prints each change, and is safe to repeat. It changes none of your policies, and no queue that has
# its own dead-letter exchange.
set -euo pipefail

here=$(dirname "$(realpath "${BASH_SOURCE[0]}")")
if [ $# -lt 2 ] || [[ ! $1 =~ ^(keep|count|resend)$ ]]; then
  sed -n '2,/^set /s/^# \{0,1\}//p' "${BASH_SOURCE[0]}" >&2
  exit 2
fi
# With these set, the binary uses neither the management API nor the virtual host of its settings.
export RABBITMQCTL=${RABBITMQCTL:-rabbitmqctl} VHOST=${VHOST:-/}

if [ -e "$here/../binary.sh" ]; then
  # shellcheck source=deploy/binary.sh
  . "$here/../binary.sh"
else
  # Only this folder has been copied to the broker's host.
  built=''
  fencerider=$(PATH=$here:$PATH command -v fencerider) ||
    { echo "dead-letters.sh: copy the binary fencerider to $here, or to a folder in PATH" >&2; exit 1; }
fi
# The binary replaces the script, so that signals reach it. A built one must be removed afterward.
[ -n "$built" ] || exec "$fencerider" dead-letters "$1" -- "${@:2}"
"$fencerider" dead-letters "$1" -- "${@:2}"
