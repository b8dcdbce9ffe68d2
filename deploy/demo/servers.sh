# Source this file from the repository root after `make demo`. It sets the variables that `fencerider setup` needs to reach
# the demo's servers: $valkey, $couchdb, $rabbitmq and RABBITMQCTL. It also writes the administrator passwords to the files
# $demo/valkey-admin and $demo/couchdb-admin.
# shellcheck shell=bash disable=SC2034 # the variables are used by the shell that sources this file

demo=$PWD/.cache/demo

# demo_url NAME prints the URL of one of the demo's servers. It sources the env file in a subshell, because that file's
# variables would interfere with the next `make demo` in the user's shell.
demo_url() (
  # shellcheck disable=SC1091
  . "$demo/services/env" && printenv "FENCERIDER_TEST_$1_URL"
)

if [ ! -e "$demo/services/env" ]; then
  echo "the demo isn't running in $PWD: run 'make demo' first" >&2
  return 1
fi
valkey=$(demo_url VALKEY_ADMIN | sed -E 's#.*//([^:]*):.*@#\1@#')
couchdb=$(demo_url COUCHDB | sed -E 's#.*//([^:]*):.*@#\1@#')
rabbitmq=$(demo_url AMQP | sed 's#.*@##')
demo_url VALKEY_ADMIN | sed -E 's#.*//[^:]*:(.*)@.*#\1#' | install -m 600 /dev/stdin "$demo/valkey-admin"
demo_url COUCHDB | sed -E 's#.*//[^:]*:(.*)@.*#\1#' | install -m 600 /dev/stdin "$demo/couchdb-admin"
export RABBITMQCTL="$PWD/deploy/services.sh ctl $demo/services"
