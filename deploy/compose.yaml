# Runs Valkey, CouchDB, RabbitMQ, and two replicas of a queue worker, each with its own sidecar:
#
#   docker compose -f deploy/compose.yaml up --build
#
# Set VALKEY_PASSWORD, COUCHDB_PASSWORD, RABBITMQ_PASSWORD and PROBE_TOKEN in the environment.
# See docs/docker-compose.md for details.
name: fencerider

# How long a worker may take to finish its job after SIGTERM. Set it higher than the duration of your longest job.
x-grace: &grace 5m

x-servers: &servers
  FENCERIDER_VALKEY_URL: valkey://valkey:6379
  FENCERIDER_VALKEY_PASSWORD: ${VALKEY_PASSWORD:-change-me}
  FENCERIDER_COUCHDB_URL: http://admin@couchdb:5984
  FENCERIDER_COUCHDB_PASSWORD: ${COUCHDB_PASSWORD:-change-me}
  FENCERIDER_AMQP_URL: amqp://worker@rabbitmq:5672
  FENCERIDER_AMQP_PASSWORD: ${RABBITMQ_PASSWORD:-change-me}

# As in a Kubernetes pod, a sidecar and its worker share the network of a third container, so the worker
# reaches the sidecar on localhost. Sharing the sidecar's own network wouldn't work, because that network
# is destroyed whenever the sidecar restarts.
x-pod: &pod
  image: busybox:1.37
  command: [sleep, infinity]
  init: true
  restart: unless-stopped
  networks: [backend]

x-sidecar: &sidecar
  build: {context: ..}
  restart: unless-stopped
  stop_grace_period: 25s
  # Rotate the log, which Docker doesn't do by default. The sidecar logs an audit event for every lease API request.
  logging: {driver: json-file, options: {max-size: 64m, max-file: "10"}}
  environment:
    <<: *servers
    FENCERIDER_POLICY_FILE: /etc/fencerider/policy.yaml
    # A job loses its lease after this timeout. Set it higher than the duration of your longest job.
    FENCERIDER_JOB_TIMEOUT: 15m
    # The sidecar logs in to CouchDB and RabbitMQ on the worker's behalf, so the worker needs no passwords.
    # Only the containers of its pod can connect. On the host's network, also set FENCERIDER_WORKER_PASSWORD.
    FENCERIDER_COUCH_LOGIN: sidecar
    FENCERIDER_AMQP_LOGIN: sidecar
    # The worker's user ID. Only this user, root and the sidecar's own user can connect to the sidecar's sockets.
    FENCERIDER_WORKER_UID: "1000"
    # Listen on all interfaces, because a published port can't reach a container's loopback address. This also
    # exposes the status page to other containers. The probe token stops them from impersonating a kubelet
    # and making the sidecar believe that its worker has been restarted.
    FENCERIDER_ADMIN_LISTEN: 0.0.0.0:9464
    FENCERIDER_EXPOSE: admin
    FENCERIDER_SERVICE_PROBE_TOKEN: ${PROBE_TOKEN:-change-me}
    # An operator needs an API key to revoke or force-release a lease. If set, the file must exist when the sidecar starts.
    FENCERIDER_API_KEYS_FILE: ${API_KEYS_FILE:-}
    FENCERIDER_API_PEPPER: ${API_PEPPER:-}
  depends_on:
    init: {condition: service_completed_successfully}
    setup: {condition: service_completed_successfully}

# `fencerider follow` starts the worker once the sidecar is ready, and restarts the worker if a job hangs
# after losing its lease.
x-worker: &worker
  build: {context: .., target: worker}
  restart: unless-stopped
  user: "1000:1000"
  environment:
    COUCHDB_URL: http://127.0.0.1:5984
    AMQP_URL: amqp://127.0.0.1:5672
    FENCERIDER_EVENTS_SOCKET: /run/fencerider/events.sock
  stop_grace_period: *grace
  entrypoint: [fencerider, follow, --restart, --grace, *grace, --]
  command: [python3, named_worker.py]

services:
  # Each replica has a volume for the sidecar's sockets and for the state file from which a restarted sidecar resumes.
  # The policy's whole directory is mounted, because a single mounted file keeps its old content when an editor
  # replaces it. `restart: true` makes Compose stop a worker before replacing that worker's sidecar.
  pod-a:
    <<: *pod
    hostname: replica-a
    ports: ["127.0.0.1:9464:9464"]
  sidecar-a:
    <<: *sidecar
    network_mode: service:pod-a
    volumes: ["sockets-a:/run/fencerider", "./examples/orders:/etc/fencerider:ro"]
  worker-a:
    <<: *worker
    network_mode: service:pod-a
    volumes: ["sockets-a:/run/fencerider:ro"]
    depends_on: {sidecar-a: {condition: service_started, restart: true}}

  pod-b:
    <<: *pod
    hostname: replica-b
    ports: ["127.0.0.1:9465:9464"]
  sidecar-b:
    <<: *sidecar
    network_mode: service:pod-b
    volumes: ["sockets-b:/run/fencerider", "./examples/orders:/etc/fencerider:ro"]
  worker-b:
    <<: *worker
    network_mode: service:pod-b
    volumes: ["sockets-b:/run/fencerider:ro"]
    depends_on: {sidecar-b: {condition: service_started, restart: true}}

  # Creates Fencerider's namespace in Valkey. This step is idempotent.
  init:
    build: {context: ..}
    command: [init]
    environment: *servers
    networks: [backend]
    depends_on:
      valkey: {condition: service_healthy}
      couchdb: {condition: service_healthy}

  # Creates the databases and the queue, connecting directly to the servers. This step is idempotent.
  # It also creates the _users database, without which CouchDB logs an error every few seconds.
  setup:
    build: {context: .., target: worker}
    environment:
      COUCHDB_PASSWORD: ${COUCHDB_PASSWORD:-change-me}
      RABBITMQ_PASSWORD: ${RABBITMQ_PASSWORD:-change-me}
    command:
      - sh
      - -ec
      - |
        couchdb() { curl -sS -u "admin:$$COUCHDB_PASSWORD" "$$@"; }
        for database in http://couchdb:5984/_users http://couchdb:5984/results; do
          couchdb -X PUT $$database
          couchdb --fail -o /dev/null $$database
        done
        amqp-declare-queue -s rabbitmq --username worker --password "$$RABBITMQ_PASSWORD" -d -q jobs
    networks: [backend]
    depends_on:
      rabbitmq: {condition: service_healthy}
      couchdb: {condition: service_healthy}

  valkey:
    image: valkey/valkey:8
    restart: unless-stopped
    command:
      - valkey-server
      - /etc/valkey/valkey.conf
      - --bind
      - "0.0.0.0"
      - --protected-mode
      - "no"
      - --requirepass
      - ${VALKEY_PASSWORD:-change-me}
      - --dir
      - /data
    volumes:
      - ./valkey:/etc/valkey:ro
      - valkey:/data
    networks: [backend]
    healthcheck:
      test: [CMD-SHELL, "valkey-cli -a \"$${VALKEY_PASSWORD}\" --no-auth-warning ping | grep -q PONG"]
      interval: 2s
      retries: 30
    environment:
      VALKEY_PASSWORD: ${VALKEY_PASSWORD:-change-me}

  rabbitmq:
    image: rabbitmq:4.2.5
    restart: unless-stopped
    # RabbitMQ stores its data under its host name. Without a fixed host name, it would start with no data
    # after `docker compose down` and `up`.
    hostname: rabbitmq
    # Don't run as root: a health check could then create the Erlang cookie first, and the server couldn't read it.
    user: rabbitmq
    environment:
      RABBITMQ_DEFAULT_USER: worker
      RABBITMQ_DEFAULT_PASS: ${RABBITMQ_PASSWORD:-change-me}
    # This port is for running `fencerider dead-letters` on the host. Workers must not use it, because it
    # bypasses the sidecars.
    ports: ["127.0.0.1:5680:5672"]
    volumes:
      - rabbitmq:/var/lib/rabbitmq
    networks: [backend]
    healthcheck:
      test: [CMD, rabbitmq-diagnostics, -q, check_port_connectivity]
      interval: 5s
      timeout: 10s
      retries: 30

  couchdb:
    image: couchdb:3.5
    restart: unless-stopped
    environment:
      COUCHDB_USER: admin
      COUCHDB_PASSWORD: ${COUCHDB_PASSWORD:-change-me}
    volumes:
      - couchdb:/opt/couchdb/data
    networks: [backend]
    healthcheck:
      test: [CMD, curl, -sf, "http://127.0.0.1:5984/_up"]
      interval: 2s
      retries: 30

networks:
  backend:

volumes:
  sockets-a:
  sockets-b:
  valkey:
  rabbitmq:
  couchdb:
