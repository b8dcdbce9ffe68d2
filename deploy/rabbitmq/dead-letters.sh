#!/usr/bin/env bash
# Keeps the jobs that workers reject, and sends them again. docs/dead-letters.md has the workers' side.
#
#   dead-letters.sh keep QUEUE...     keep the rejected jobs of QUEUE in the queue QUEUE.dead
#   dead-letters.sh count QUEUE...    print how many jobs are there
#   dead-letters.sh resend QUEUE...   move those jobs back to QUEUE, each one once
#
# QUEUE is a name, not a regular expression. VHOST is its virtual host, and / by default.
# RABBITMQCTL can be "docker exec -i rabbitmq rabbitmqctl", for example. No password or plugin is needed.
#
# keep prints each change, and is safe to repeat. It changes none of your policies, and no queue that has
# its own dead-letter exchange.
set -euo pipefail

here=$(dirname "${BASH_SOURCE[0]}")
if [ $# -lt 2 ] || [[ ! $1 =~ ^(keep|count|resend)$ ]]; then
  sed -n '2,/^set /s/^# \{0,1\}//p' "${BASH_SOURCE[0]}" >&2
  exit 2
fi
read -ra ctl <<<"${RABBITMQCTL:-rabbitmqctl}"

# binary TEXT: prints an Erlang binary. With numbers for its bytes, no name needs quoting.
binary() { echo "<<$(printf %s "$1" | od -An -v -tu1 | xargs | tr ' ' ,)>>"; }

queues=
for queue in "${@:2}"; do queues+=${queues:+,}$(binary "$queue"); done
program="Caller = \"dead-letters.sh\", RunName = none, ShowsProgress = false, DryRun = false,
Command = $1, VHost = $(binary "${VHOST:-/}"), Queues = [$queues],
$(cat "$here/dead-letters.erl")"

if ! output=$("${ctl[@]}" eval "$program" </dev/null); then
  echo "${output:+$output$'\n'}dead-letters.sh: rabbitmqctl has failed; RABBITMQCTL must reach a running RabbitMQ" >&2
  exit 1
fi
# The last line is the program's value.
if [ "${output##*$'\n'}" != ok ]; then
  echo "${output%$'\n'failed}" >&2
  exit 1
fi
echo "${output%$'\n'ok}"
