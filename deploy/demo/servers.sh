# Read this file with a dot, in the checkout and after `make demo`. It gives the shell what `fencerider setup` needs to
# reach the demo's servers: the addresses $valkey, $couchdb and $rabbitmq, and RABBITMQCTL. The administrators' passwords
# go into the files $demo/valkey-admin and $demo/couchdb-admin.
# shellcheck shell=bash disable=SC2034 # the reader's shell uses the variables

demo=$PWD/.cache/demo

# demo_url NAME prints a URL of the demo. A subshell reads the file, since its variables would mislead the next `make demo`.
demo_url() (
  # shellcheck disable=SC1091
  . "$demo/services/env" && printenv "FENCERIDER_TEST_$1_URL"
)

if [ ! -e "$demo/services/env" ]; then
  echo "the demo does not run in $PWD: run 'make demo' first" >&2
  return 1
fi
valkey=$(demo_url VALKEY_ADMIN | sed -E 's#.*//([^:]*):.*@#\1@#')
couchdb=$(demo_url COUCHDB | sed -E 's#.*//([^:]*):.*@#\1@#')
rabbitmq=$(demo_url AMQP | sed 's#.*@##')
demo_url VALKEY_ADMIN | sed -E 's#.*//[^:]*:(.*)@.*#\1#' | install -m 600 /dev/stdin "$demo/valkey-admin"
demo_url COUCHDB | sed -E 's#.*//[^:]*:(.*)@.*#\1#' | install -m 600 /dev/stdin "$demo/couchdb-admin"
export RABBITMQCTL="$PWD/deploy/services.sh ctl $demo/services"
