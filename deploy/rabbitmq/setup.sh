#!/usr/bin/env bash
# Creates RabbitMQ users for sidecars and workers. It adds to the tags and permissions that a user has,
# prints each change, and is safe to repeat. A user that exists gets the password of the file.
#
#   SIDECAR_PASSWORD_FILE=... [WORKER_PASSWORD_FILE=...] setup.sh EXCHANGES QUEUES
#
# EXCHANGES is a regular expression of the exchanges that workers publish to, and QUEUES of the
# queues that they consume from. amq\.default is the default exchange. The script creates:
#
#   user fencerider  The sidecar uses it for settlement, and for its workers with
#                    FENCERIDER_AMQP_LOGIN=sidecar. It may publish to EXCHANGES and consume from
#                    QUEUES. It may declare and read queues named fencerider.*, which show when
#                    RabbitMQ has finished with a connection. To republish waiting jobs, it may
#                    write to QUEUES and to their exchanges fencerider.republish.QUEUE. RabbitMQ
#                    applies the former to exchanges with the same names, too.
#   user worker      This user exists only with WORKER_PASSWORD_FILE, for workers that log in
#                    themselves. It has the rights above except to republish, and the user fencerider
#                    may not consume.
#
# CONFIGURE is a regular expression of more queues and exchanges that both users may declare. Some
# clients use passive declarations to find out whether a queue exists. RabbitMQ 4.2.6 and 4.3.0
# demand the right for these, too; other versions do not.
#
# DECLARE=true is for workers that declare and bind EXCHANGES and QUEUES at their start.
#
# CELERY=true includes DECLARE=true. It adds the default exchange, through which Celery sends retries
# and chains, and the exchanges and queues of Celery's control messages, events and delays.
#
# IMPERSONATE=true gives the sidecar's user the tag impersonator. Where workers set the property
# user-id, settlement can finish their messages only with this tag.
#
# Without the user worker, only sidecars can publish. With it, a worker can also publish without its
# sidecar. The settings in client-certificate.conf prevent that.
set -euo pipefail

sidecar=${SIDECAR_USER:-fencerider}
worker=${WORKER_USER:-worker}
vhost=${VHOST:-/}
exchanges=${1:?EXCHANGES}
queues=${2:?QUEUES}
presence='fencerider\..*'
# A ^ at the start of an alternative couldn't match after the prefix.
republish="^((fencerider\\.republish\\.)?($(sed -E 's/(^|[|(])\^/\1/g' <<<"$queues")))\$"
configure=$presence${CONFIGURE:+|$CONFIGURE}
# Workers have all three rights on what they declare: a binding writes to its queue and reads its exchange.
declared=
if [ "${CELERY:-false}" = true ]; then
  declared="|$exchanges|$queues"'|(.*\.)?celery\.pidbox|celeryev(\..*)?|celery_delayed_([0-9]+|delivery)'
  exchanges+='|amq\.default|celery_delayed_[0-9]+'
elif [ "${DECLARE:-false}" = true ]; then
  declared="|$exchanges|$queues"
fi
# RABBITMQCTL can be "docker exec -i rabbitmq rabbitmqctl", for example. To use another node, set
# RABBITMQ_NODENAME instead of an option.
read -ra ctl <<<"${RABBITMQCTL:-rabbitmqctl}"

# user NAME PASSWORD_FILE: creates a user or changes its password. The password goes through standard
# input, so that no list of processes shows it. rabbitmqctl reads standard input only when it has no
# options.
user() {
  local command=add_user change=created
  if grep -qxF "$1" <<<"$(cut -f1 <<<"$users")"; then command=change_password change="set the password"; fi
  if ! timeout 120 "${ctl[@]}" "$command" "$1" <"$2" >/dev/null; then
    echo "setup.sh: rabbitmqctl $command $1 has failed, or waits for a password that it does not read: RABBITMQCTL must have no options of rabbitmqctl" >&2
    exit 1
  fi
  echo "setup: user $1: $change"
}

# column TABLE USER NUMBER: prints a column of a user's row.
column() { user=$2 awk -F '\t' -v n="$3" '$1 == ENVIRON["user"] { print $n }' <<<"$1"; }

# Both files are checked before the first change. A pipe has no size, and can be read only once.
for file in "${SIDECAR_PASSWORD_FILE:?}" ${WORKER_PASSWORD_FILE:+"$WORKER_PASSWORD_FILE"}; do
  if [ ! -r "$file" ] || [ -d "$file" ] || { [ -f "$file" ] && [ ! -s "$file" ]; }; then
    echo "setup.sh: $file is empty, or cannot be read; nothing was changed" >&2
    exit 1
  fi
done

users=$("${ctl[@]}" -q list_users --no-table-headers </dev/null)
permissions=$("${ctl[@]}" -q list_permissions -p "$vhost" --no-table-headers </dev/null)
user "$sidecar" "$SIDECAR_PASSWORD_FILE"
read -ra tags <<<"$(column "$users" "$sidecar" 2 | tr '[],' '   ')"
if [ "${IMPERSONATE:-false}" = true ] && [[ " ${tags[*]:-} " != *' impersonator '* ]]; then
  "${ctl[@]}" -q set_user_tags "$sidecar" ${tags[@]+"${tags[@]}"} impersonator </dev/null
  echo "setup: user $sidecar: added the tag impersonator"
fi

# widen USER INDEX PATTERN: adds a pattern to one of the permissions in $all, and a line to $added.
widen() {
  local verbs=(configure write read) old=${all[$2]}
  if [ "$old" != '.*' ] && [[ "|$old|" != *"|$3|"* ]]; then
    all[$2]=${old:+$old|}$3
    added+="setup: user $1: may ${verbs[$2]} $3 in $vhost${old:+, besides $old}"$'\n'
  fi
}

# permit USER READ DECLARED [REPUBLISH]: adds to the permissions to configure, write and read.
permit() {
  local wanted=("^($configure$3)\$" "^($exchanges$3)\$" "^($2$3)\$") all=() added='' long='' i
  for i in 0 1 2; do
    all[i]=$(column "$permissions" "$1" $((i + 2)))
    widen "$1" "$i" "${wanted[i]}"
  done
  [ -z "${4:-}" ] || widen "$1" 1 "$4"
  if [ -z "$added" ]; then
    echo "setup: user $1: permissions unchanged"
    return
  fi
  for i in 0 1 2; do
    [ "$(printf %s "${all[i]}" | wc -c)" -le 1024 ] || long="a permission pattern is longer than 1,024 bytes, which RabbitMQ 4.2.8, 4.3.2 and later versions can refuse. Use shorter expressions, and shorten the user's existing patterns with rabbitmqctl set_permissions"
  done
  if "${ctl[@]}" -q set_permissions -p "$vhost" "$1" "${all[@]}" </dev/null; then
    printf %s "$added"
    [ -z "$long" ] || echo "setup: warning: user $1: $long"
  elif [ -n "$long" ] && [ -n "${4:-}" ]; then
    # Sidecars work without the permission to republish.
    permit "$1" "$2" "$3"
    echo "setup: warning: user $1 cannot republish waiting jobs: $long"
  else
    echo "setup.sh: the permissions of the user $1 were not changed${long:+: $long}" >&2
    exit 1
  fi
}

if [ -n "${WORKER_PASSWORD_FILE:-}" ]; then
  user "$worker" "$WORKER_PASSWORD_FILE"
  permit "$worker" "$presence|$queues" "$declared"
  permit "$sidecar" "$presence" '' "$republish"
else
  permit "$sidecar" "$presence|$queues" "$declared" "$republish"
fi
