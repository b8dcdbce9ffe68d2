# Name of the ConfigMaps. If you change it, pass the same name to `fencerider inject --name`.
name: fencerider

# The Fencerider image that you have built and pushed, including its tag. Defaults to fencerider:<chart version>.
image: ""
# Pull secrets for the Job that runs `fencerider init`. A sidecar uses the pull secrets of its own pod.
imagePullSecrets: []

# Server URLs, with the sidecars' user names but no passwords. Valkey is required, plus at least one of CouchDB and RabbitMQ.
valkey:
  url: "" # valkey://fencerider@valkey:6379
couchdb:
  url: "" # http://fencerider@couchdb:5984
amqp:
  url: "" # amqp://fencerider@rabbitmq:5672

auth:
  # Name of your Secret with the keys valkey-password, couchdb-password and amqp-password. If you change it, pass the same
  # name to `fencerider inject --secret`. An optional second Secret, named <existingSecret>-api-keys, holds the API keys.
  # See docs/kubernetes.md.
  existingSecret: fencerider

# Additional settings for all sidecars. Run `fencerider config --table` to list the available settings.
config:
  FENCERIDER_LEASE_MAX_LIFETIME: 24h

# The policy for queue workers, either as a string (--set-file policy=policy.yaml) or as inline YAML.
policy: ""
# Additional files to mount in /etc/fencerider in each sidecar, keyed by file name, such as per-workload policies or CA certificates.
files: {}

init:
  # Run `fencerider init` in a Job on installation, and again whenever the image or the settings change.
  enabled: true
  args: []

# Overrides for container fields in sidecar.yaml, such as resources. They apply to the init Job and the fencerider.pod template.
sidecar: {}
# Pod security context for the init Job. Set fsGroup if the Secret contains a private key.
podSecurityContext: {}

networkPolicy:
  # Restrict access to the servers in this namespace to pods with a sidecar, each server's own pods, and the peers in `also`.
  enabled: false
  # Additional NetworkPolicy peers that may reach the servers, such as job producers, operators, backups and monitoring.
  also: []
  # The server pods to protect. Check these labels against `kubectl get pods --show-labels`.
  servers:
    - {name: valkey, labels: {app.kubernetes.io/name: valkey}, ports: [6379, 26379]}
    - {name: couchdb, labels: {app.kubernetes.io/name: couchdb}, ports: [5984, 6984]}
    - {name: couchdb-chart, labels: {app: couchdb}, ports: [5984, 6984]}
    - {name: rabbitmq, labels: {app.kubernetes.io/name: rabbitmq}, ports: [5672, 5671]}
    - {name: rabbitmq-operator, labels: {app.kubernetes.io/component: rabbitmq}, ports: [5672, 5671]}
  # If you list NetworkPolicy peers here, only they can reach the sidecars' metrics and status port. All other ports of pods
  # with a sidecar are then closed.
  monitoring: []

# Resources for the Prometheus Operator.
metrics:
  podMonitor: false
  # To install the alert rules, use --set-file metrics.prometheusRule=deploy/prometheus/fencerider.rules.yaml
  prometheusRule: ""
  # Labels that your Prometheus uses to select the PodMonitor and the PrometheusRule.
  labels: {}
