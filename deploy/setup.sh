#!/usr/bin/env bash
# Sets a deployment up: passwords, settings and the operator's API key in DIRECTORY, a user at each server, dead letters
# and the namespace. It checks its input before the first change, prints each change, and ends with `fencerider doctor`.
# It is safe to repeat, and keeps existing passwords, keys and settings. docs/setup.md has the same steps by hand.
#
#   setup.sh DIRECTORY --valkey ADDRESS [--couchdb ADDRESS] [--rabbitmq ADDRESS] [OPTION...]
#
#   --valkey [ADMIN@]HOST[:PORT]     ADMIN is default unless you name another
#   --couchdb [ADMIN@]HOST[:PORT]    ADMIN is admin unless you name another
#   --rabbitmq HOST[:PORT][/VHOST]
#   --valkey-password-file FILE      the administrator's password; without it, the script asks
#   --couchdb-password-file FILE     the same for CouchDB
#   --rabbitmqctl COMMAND            such as 'sudo rabbitmqctl' or 'docker exec -i rabbitmq rabbitmqctl'
#   --policy FILE                    is copied into DIRECTORY
#   --database NAME                * a database of the workers; without one, CouchDB holds only the registry
#   --queue NAME                   * a queue of jobs, which gets dead letters
#   --queues PATTERN               * a regular expression of further queues, which get none
#   --exchanges PATTERN            * a regular expression of the exchanges to which workers publish
#   --celery                         also permits Celery's own exchanges and queues
#   --audit                          records every audit event in a file
#   --set FENCERIDER_NAME=VALUE    * a further setting, or another value than the script's
#   --user NAME                      the sidecars' user at each server (fencerider)
#   --epoch N                        the epoch of a new namespace (1)
#   --env-name NAME                  the name of the env file (fencerider.env)
#   --second-namespace NAME          creates this namespace, too
#   --start-valkey COMMAND           for a new Valkey: writes valkey.conf and users.acl into DIRECTORY, and runs COMMAND
#
# Options with * can be repeated. The exit code is 2 if the script has refused its input, and 1 after a later failure.
set -euo pipefail
set +ax # both would show passwords
umask 077

deploy=$(dirname "$(realpath "${BASH_SOURCE[0]}")")
# shellcheck source=deploy/setup/common.sh
. "$deploy/setup/common.sh"
# shellcheck source=deploy/setup/options.sh
. "$deploy/setup/options.sh"
# shellcheck source=deploy/setup/settings.sh
. "$deploy/setup/settings.sh"
# shellcheck source=deploy/setup/secrets.sh
. "$deploy/setup/secrets.sh"
# shellcheck source=deploy/setup/valkey.sh
. "$deploy/setup/valkey.sh"
# shellcheck source=deploy/setup/couchdb.sh
. "$deploy/setup/couchdb.sh"
# shellcheck source=deploy/setup/rabbitmq.sh
. "$deploy/setup/rabbitmq.sh"
# shellcheck source=deploy/setup/namespace.sh
. "$deploy/setup/namespace.sh"

read_options "$@"
need fencerider timeout sha256sum base64 od ${couchdb:+curl}
scratch=$(mktemp -d)
trap 'rm -rf "$scratch"' EXIT

check_directory
check_secrets
plan_settings
check_policy
check_valkey
[ -z "$couchdb" ] || check_couchdb
[ -z "$rabbitmq" ] || check_rabbitmq
check_valkey_can_save

# The passwords come first, so that a repetition after a failure finds those that the servers have got.
mkdir -p "$dir"
create_secrets
write_settings
create_operator_key
create_operator_shell
prepare_valkey
[ -z "$couchdb" ] || prepare_couchdb
[ -z "$rabbitmq" ] || prepare_rabbitmq
create_namespace "$(setting NAMESPACE)"
[ -z "$second_namespace" ] || create_namespace "$second_namespace"

say "for commands such as status and why, first run: . $(printf %q "$dir")/operator.sh"
fencerider doctor --env-file "$env_file" "${databases[@]/#/--database=}" || exit 1
