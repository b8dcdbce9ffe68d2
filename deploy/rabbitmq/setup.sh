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
#                    RabbitMQ has finished with a connection.
#   user worker      This user exists only with WORKER_PASSWORD_FILE, for workers that log in
#                    themselves. It has the rights above, and the user fencerider may not consume.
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
#
# VHOST is the virtual host (/). RABBITMQCTL can be "docker exec -i rabbitmq rabbitmqctl", for example.
set -euo pipefail

# shellcheck source=deploy/binary.sh
. "$(dirname "$(realpath "${BASH_SOURCE[0]}")")/../binary.sh"
run_fencerider setup rabbitmq-script "$@"
