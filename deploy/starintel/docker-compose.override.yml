# Fencerider's additions to StarIntel's compose file. The step `actors` of deploy/starintel/setup.sh installs
# the sidecars' Valkey, and the step `server` adds star-server. docs/starintel.md has the steps.
volumes:
  leases_data:
services:
  leases:
    image: valkey/valkey:8
    restart: unless-stopped
    command: [valkey-server, /etc/leases/valkey.conf, --aclfile, /etc/leases/users.acl, --dir, /data, --maxmemory, 1gb]
    volumes: ["./fencerider/leases:/etc/leases:ro", "leases_data:/data"]
    ports: ["127.0.0.1:6380:6379"]
    networks: [backend]
  star-server:
    entrypoint: [/fencerider/fencerider, exec, --, /bin/star-server-entrypoint]
    volumes: ["./fencerider:/fencerider:ro"]
    stop_grace_period: 40s
    env_file: [./fencerider/keys.env]
    environment:
      - FENCERIDER_MODE=${FENCE_MODE:-enforce}
      - FENCERIDER_POLICY_FILE=/fencerider/starintel-server.yaml
      - FENCERIDER_NAMESPACE=fencerider-server
      - FENCERIDER_VALKEY_URL=valkey://fencerider@leases:6379
      - FENCERIDER_VALKEY_PASSWORD_FILE=/fencerider/valkey-password
      - FENCERIDER_COUCHDB_URL=http://${COUCHDB_USER:-admin}@couchdb:5984
      - FENCERIDER_COUCHDB_PASSWORD_FILE=/fencerider/server-couchdb-password
      - FENCERIDER_AMQP_URL=amqp://${RABBITMQ_USER:-starintel}@rabbitmq:5672
      - FENCERIDER_AMQP_PASSWORD_FILE=/fencerider/server-rabbitmq-password
      - FENCERIDER_API_PEPPER_FILE=/fencerider/pepper
      # At the level info, each document adds 560 bytes to a log that has no limit. Revocations are logged at warn, too.
      - FENCERIDER_LOG_LEVEL=warn
      # The server logs in itself, since it writes design documents and declares queues at each start.
      - FENCERIDER_COUCH_LOGIN=worker
      - FENCERIDER_AMQP_LOGIN=worker
      # The server ignores COUCHDB_URL and AMQP_URL, and its image has fixed ports.
      - FENCERIDER_COUCH_LISTEN=127.0.0.2:5984
      - FENCERIDER_AMQP_LISTEN=127.0.0.2:5672
      - COUCHDB_HOST=127.0.0.2
      - RABBITMQ_ADDRESS=127.0.0.2
      # The server exits if a write fails during its start, so writes must outwait the leases of a dead replica.
      - FENCERIDER_LEND_WAIT=30s
      - FENCERIDER_WRITE_TIMEOUT=40s
