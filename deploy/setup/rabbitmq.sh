# shellcheck shell=bash disable=SC2034,SC2154 # the parts of setup.sh share their variables
# Checks RabbitMQ, and calls the scripts in rabbitmq/.

# ctl ARGUMENT...: runs rabbitmqctl. In the foreground, sudo can ask for its password.
ctl() {
  local command
  read -ra command <<<"$rabbitmqctl"
  timeout --foreground 120 "${command[@]}" "$@"
}

# greets_as_rabbitmq succeeds if the address answers a wrong protocol header with that of AMQP.
greets_as_rabbitmq() {
  local host=${rabbitmq%:*}
  # shellcheck disable=SC2016 # the inner shell expands these
  timeout 30 bash -c 'exec 3<>"/dev/tcp/$0/$1" && printf "PING\r\n\r\n" >&3 && read -rn4 word <&3 && [ "$word" = AMQP ]' \
    "${host//[][]/}" "${rabbitmq##*:}" 2>/dev/null
}

check_rabbitmq() {
  local users
  greets_as_rabbitmq || refuse "no answer of a RabbitMQ at $rabbitmq within 30 s"
  users=$(ctl -q list_users --no-table-headers </dev/null | cut -f1) ||
    refuse "rabbitmqctl has not listed the users within 120 s; name one that reaches the broker, as in --rabbitmqctl 'sudo rabbitmqctl'"
  [ -z "$vhost" ] || ctl -q list_permissions -p "$vhost" </dev/null &>/dev/null || refuse "RabbitMQ has no virtual host $vhost"
  grep -qxF "$rabbitmq_user" <<<"$users" || return 0
  { [ -s "$dir/amqp-password" ] && ctl authenticate_user "$rabbitmq_user" <"$dir/amqp-password" &>/dev/null; } ||
    refuse_other_password RabbitMQ "$rabbitmq_user" amqp-password
}

prepare_rabbitmq() {
  local nothing='(?!)'
  local -x RABBITMQCTL=$rabbitmqctl VHOST=${vhost:-/} SIDECAR_USER=$rabbitmq_user
  # An existing user gets the password that it already has, which is no change.
  DECLARE=true CELERY=$celery SIDECAR_PASSWORD_FILE=$dir/amqp-password \
    bash "$deploy/rabbitmq/setup.sh" "${exchanges:-$nothing}" "${queues:-$nothing}" |
    sed "/user $rabbitmq_user: set the password/d; s/^setup:/& RabbitMQ:/" || fail "RabbitMQ is not prepared"
  [ ${#job_queues[@]} != 0 ] || return 0
  bash "$deploy/rabbitmq/dead-letters.sh" keep "${job_queues[@]}" | sed 's/^setup:/& RabbitMQ:/' || fail "the dead letters are not prepared"
}
