# Name of the config maps. Another name needs `fencerider inject --name`.
name: fencerider

# The image that you have built and pushed, with its tag. Without it: fencerider, with the chart's version as its tag.
image: ""
# For the job that runs `fencerider init`. A sidecar uses those of its pod.
imagePullSecrets: []

# Addresses with the sidecars' users, without passwords. Valkey is needed, and CouchDB or RabbitMQ or both.
valkey:
  url: "" # valkey://fencerider@valkey:6379
couchdb:
  url: "" # http://fencerider@couchdb:5984
amqp:
  url: "" # amqp://fencerider@rabbitmq:5672

auth:
  # Your secret with the keys valkey-password, couchdb-password and amqp-password. Another name needs `fencerider inject --secret`.
  # The secret of this name plus -api-keys can hold the API keys: docs/containers.md#kubernetes.
  existingSecret: fencerider

# Further settings of all sidecars. `fencerider config --table` lists them.
config:
  FENCERIDER_LEASE_MAX_LIFETIME: 24h

# The policy of queue workers, as text (--set-file policy=policy.yaml) or as YAML.
policy: ""
# Further files in /etc/fencerider of each sidecar, by name: policies of single workloads, certificates of authorities.
files: {}

init:
  # Runs `fencerider init` at the installation, and again when image or settings change.
  enabled: true
  args: []

# Fields that replace those of sidecar.yaml in the job and in the template fencerider.pod, such as resources.
sidecar: {}
# For the job. A private key in the secret needs fsGroup.
podSecurityContext: {}

networkPolicy:
  # Lets only pods with a sidecar, a server's own pods, and the peers in `also` reach the servers of this namespace.
  enabled: false
  # Peers as in a network policy: producers of jobs, operators, backups, monitoring.
  also: []
  # Compare the labels with `kubectl get pods --show-labels`.
  servers:
    - {name: valkey, labels: {app.kubernetes.io/name: valkey}, ports: [6379, 26379]}
    - {name: couchdb, labels: {app.kubernetes.io/name: couchdb}, ports: [5984, 6984]}
    - {name: couchdb-chart, labels: {app: couchdb}, ports: [5984, 6984]}
    - {name: rabbitmq, labels: {app.kubernetes.io/name: rabbitmq}, ports: [5672, 5671]}
    - {name: rabbitmq-operator, labels: {app.kubernetes.io/component: rabbitmq}, ports: [5672, 5671]}
  # With peers here, only these reach the port of metrics and status, and other ports of pods with a sidecar are closed.
  monitoring: []

# For the Prometheus Operator.
metrics:
  podMonitor: false
  # Alerts: --set-file metrics.prometheusRule=deploy/prometheus/fencerider.rules.yaml
  prometheusRule: ""
  # Labels by which your Prometheus selects both.
  labels: {}
