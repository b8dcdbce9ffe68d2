# shellcheck shell=bash disable=SC2034,SC2154 # the parts of setup.sh share their variables
# Reads the command line. No message repeats a text that may be a password.

dir='' policy='' user='' epoch=1 env_name=fencerider.env second_namespace='' celery=false audit=false
valkey='' valkey_password_file='' start_valkey='' couchdb='' couchdb_password_file=''
rabbitmq='' rabbitmqctl=${RABBITMQCTL:-rabbitmqctl} vhost='' exchanges='' queues=''
databases=() job_queues=() own_settings=()
plain_name='[A-Za-z0-9_][A-Za-z0-9_.-]*'

read_options() {
  [ $# != 0 ] || { usage >&2; exit 2; }
  while [ $# != 0 ]; do
    case $1 in
      -h | --help) usage; exit ;;
      --celery) celery=true ;;
      --audit) audit=true ;;
      -*=*) read_option "${1%%=*}" "${1#*=}" ;;
      -*) read_option "$1" "${2:-}"; shift ;;
      *)
        [ -z "$dir" ] || refuse "there are two directories; repeat an option for each of its values, and quote a value with spaces"
        dir=$1
        ;;
    esac
    shift
  done
  [ -n "$dir" ] || refuse "name a directory for the passwords and settings"
  [ -n "$valkey" ] || refuse "--valkey is missing"
  [ -n "$couchdb$rabbitmq" ] || refuse "name --couchdb, --rabbitmq or both"
  [ -n "$couchdb" ] || [ ${#databases[@]} = 0 ] || refuse "--database needs --couchdb"
  [ -n "$rabbitmq" ] || [ -z "$queues$exchanges" ] || refuse "queues and exchanges need --rabbitmq"
  [ -n "$rabbitmq" ] || [ ${#databases[@]} != 0 ] || refuse "without --rabbitmq, name a --database"
  [ -z "$rabbitmq" ] || [ -n "$queues$exchanges" ] || refuse "--rabbitmq needs --queue, --queues or --exchanges"
  dir=$(realpath -ms "$dir") env_file=$dir/$env_name
}

# read_option OPTION VALUE
read_option() {
  local option=$1 value=$2 admin address path
  case $option in
    --valkey) read_address 'valkey|redis' 6379; valkey=$address valkey_admin=${admin:-default} ;;
    --couchdb) read_address http 5984; couchdb=$address couchdb_admin=${admin:-admin} ;;
    --rabbitmq) read_address amqp 5672; rabbitmq=$address vhost=$path ;;
    --valkey-password-file) valkey_password_file=$value ;;
    --couchdb-password-file) couchdb_password_file=$value ;;
    --rabbitmqctl) rabbitmqctl=$value ;;
    --start-valkey) start_valkey=$value ;;
    --policy) policy=$value ;;
    --database) expect '[a-z][a-z0-9_-]*' "one name of a-z, 0-9, _ and -"; databases+=("$value") ;;
    --queue)
      expect '[A-Za-z0-9_][A-Za-z0-9_.:-]{0,199}' "one name of up to 200 letters, digits and _.:-; --queues takes a pattern"
      job_queues+=("$value") queues+=${queues:+|}${value//./\\.}
      ;;
    --queues) expect_pattern; queues+=${queues:+|}$value ;;
    --exchanges) expect_pattern; exchanges+=${exchanges:+|}$value ;;
    --set)
      expect 'FENCERIDER_[A-Z_]+=[^[:cntrl:]]+' FENCERIDER_NAME=VALUE
      [[ ! ${value%%=*} =~ (PASSWORD|PEPPER|API_KEY)$ ]] || refuse "a list of processes shows --set, so use ${value%%=*}_FILE"
      own_settings=("${value#FENCERIDER_}" "${own_settings[@]}") # the last option comes first, and wins
      ;;
    --user) expect "$plain_name" "a name of letters, digits and _.-"; user=$value ;;
    --env-name) expect "$plain_name" "a name of letters, digits and _.-"; env_name=$value ;;
    --second-namespace) expect 'fencerider[a-z0-9-]+' "fencerider, followed by a-z, 0-9 and -"; second_namespace=$value ;;
    --epoch)
      expect '0|[1-9][0-9]{0,3}' "a number from 0 to 8191"
      [ "$value" -le 8191 ] || refuse "--epoch takes a number from 0 to 8191"
      epoch=$value
      ;;
    *) refuse "$option is no option with a value; --help lists the options" ;;
  esac
  [[ $value == [!-]* ]] || refuse "$option needs a value"
}

# expect PATTERN WORDS: checks the value of the option that is being read.
expect() { [[ $value =~ ^($1)$ ]] || refuse "$option takes $2"; }

# expect_pattern leaves the check to RabbitMQ where grep lacks -P.
expect_pattern() {
  grep -qP . <<<x 2>/dev/null || return 0
  grep -qP "^($value)\$|." <<<x 2>/dev/null || refuse "$option takes a regular expression, such as 'orders\..*|events'"
}

# read_address SCHEMES PORT: splits the option's value into admin, address and path.
read_address() {
  local form="^(($1)://)?(([^:/]+)@)?($plain_name|\[[0-9A-Fa-f:]+\])(:([1-9][0-9]{0,4}))?(/($plain_name)?)?\$"
  # Many URLs name the default database or virtual host.
  case $option:$value in
    --valkey:*/0 | --rabbitmq:*/%2[Ff] | --rabbitmq:*[!:]//) value=${value%/*} ;;
  esac
  [[ $value =~ $form ]] ||
    refuse "$option takes HOST:PORT, without a password. For TLS, Sentinel or a Valkey Cluster, see docs/setup.md#by-hand"
  admin=${BASH_REMATCH[4]} address=${BASH_REMATCH[5]}:${BASH_REMATCH[7]:-$2} path=${BASH_REMATCH[9]}
  [ "${address##*:}" -le 65535 ] || refuse "$option takes a port up to 65535"
  [ -z "$path" ] || [ "$option" = --rabbitmq ] || refuse "$option takes no path"
}
