# For deployments that already name this file. It mounts single files, which keep their old content when an editor
# replaces them. Repeat the step `actors` of setup.sh, and take actor.override.yml in its place.
services:
  bbpd:
    entrypoint: [/fencerider/fencerider, exec, --grace, 70s, --, /bin/star-bbpd, /etc/starintel-bbpd/config.toml]
    stop_grace_period: 100s
    volumes:
      - ${FENCE_DIR:?name the directory fencerider}/fencerider:/fencerider/fencerider:ro
      - ${FENCE_DIR}/starintel.yaml:${FENCE_DIR}/starintel.yaml:ro
      - ${FENCE_DIR}/valkey-password:${FENCE_DIR}/valkey-password:ro
      - ${FENCE_DIR}/couchdb-password:${FENCE_DIR}/couchdb-password:ro
      - ${FENCE_DIR}/amqp-password:${FENCE_DIR}/amqp-password:ro
      - ${FENCE_DIR}/pepper:${FENCE_DIR}/pepper:ro
    env_file: ["${FENCE_DIR}/actors.env", "${FENCE_DIR}/keys.env"]
    environment:
      - FENCERIDER_MODE=${FENCE_MODE:-enforce}
      - FENCERIDER_VALKEY_URL=valkey://fencerider@leases:6379
      - FENCERIDER_REGISTRY_URL=http://fencerider@couchdb:5984
      - FENCERIDER_AMQP_URL=amqp://fencerider@rabbitmq:5672
      - FENCERIDER_SOCKET_DIR=/tmp/fencerider
      # These two files belong to the host's user. keys.env has the content of the first.
      - FENCERIDER_API_KEYS_FILE=
      - FENCERIDER_AUDIT_FILE=
