# Puts star-bbpd behind a sidecar: docs/starintel.md#run-an-actor-in-a-container. FENCE_DIR is the directory that the setup
# has written. It also has the server's passwords, so the container gets the folder "actor" in its place.
services:
  bbpd:
    entrypoint: [/fencerider/fencerider, exec, --grace, 70s, --, /bin/star-bbpd, /etc/starintel-bbpd/config.toml]
    stop_grace_period: 100s
    volumes: ["${FENCE_DIR:?name the directory fencerider}/actor:/fencerider:ro", "${FENCE_DIR}/actor:${FENCE_DIR}:ro"]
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
