package config

import (
	"encoding/json"
	"net/url"
	"slices"
	"time"

	"go.uber.org/zap/zapcore"
)

// Prefix starts every variable.
const Prefix = "FENCERIDER_"

// Secret is a text that is never printed. Only Reveal returns it.
type Secret struct{ text string }

// hidden is printed in place of a secret.
const hidden = "(hidden)"

// Reveal returns the secret.
func (s Secret) Reveal() string { return s.text }

// String hides the secret.
func (s Secret) String() string {
	if s.text == "" {
		return ""
	}
	return hidden
}

// GoString hides the secret.
func (s Secret) GoString() string { return s.String() }

// MarshalJSON hides the secret.
func (s Secret) MarshalJSON() ([]byte, error) { return json.Marshal(s.String()) }

// MarshalLogObject hides the secret from zap.
func (s Secret) MarshalLogObject(zapcore.ObjectEncoder) error { return nil }

// UnmarshalText takes the secret from a variable.
func (s *Secret) UnmarshalText(b []byte) error {
	s.text = string(b)
	return nil
}

// URL is an address whose password is hidden.
type URL struct{ u *url.URL }

// Get returns the address; nil when it is not set.
func (u URL) Get() *url.URL { return u.u }

// String shows the address without its password.
func (u URL) String() string {
	if u.u == nil {
		return ""
	}
	return u.u.Redacted()
}

// GoString hides the password.
func (u URL) GoString() string { return u.String() }

// MarshalJSON hides the password.
func (u URL) MarshalJSON() ([]byte, error) { return json.Marshal(u.String()) }

// UnmarshalText reads an address.
func (u *URL) UnmarshalText(b []byte) error {
	v, err := parseAddress(string(b))
	u.u = v
	return err
}

// Config is the whole configuration. The tags name the variable (without its
// prefix), the default, the meaning with its unit, and the range.
type Config struct {
	ValkeyURL        URL    `env:"VALKEY_URL" doc:"Lease store: valkey://host:port, valkeys:// for TLS, unix://; ?master_set=NAME where the address is a Sentinel's, ?cluster=true for a cluster, &addr=host:port for further addresses" need:"yes"`
	ValkeyUsername   string `env:"VALKEY_USERNAME" doc:"User at the lease store. It replaces the one in the URL"`
	ValkeyPassword   Secret `env:"VALKEY_PASSWORD" doc:"Password at the lease store. It replaces the one in the URL" file:"yes"`
	ValkeyCAFile     string `env:"VALKEY_CA_FILE" doc:"Certificates of the authorities that sign the lease store's certificate, PEM"`
	ValkeyCertFile   string `env:"VALKEY_CERT_FILE" doc:"Certificate that the sidecar shows to the lease store, PEM"`
	ValkeyKeyFile    string `env:"VALKEY_KEY_FILE" doc:"Private key of VALKEY_CERT_FILE, PEM"`
	ValkeyReplicas   int    `env:"VALKEY_MIN_REPLICAS" default:"0" doc:"Number of replicas that must have a new lease on disk before it is granted. With fewer, no write is accepted, and a failover leaves one replica less: use 1 with two replicas. 0 means 1 with Sentinel and none otherwise, -1 means none" min:"-1" max:"10"`
	SentinelUsername string `env:"VALKEY_SENTINEL_USERNAME" doc:"User at the sentinels"`
	SentinelPassword Secret `env:"VALKEY_SENTINEL_PASSWORD" doc:"Password at the sentinels" file:"yes"`
	Namespace        string `env:"NAMESPACE" default:"fencerider" doc:"Separates deployments on one lease store"`

	StarIntelPrefix string `env:"STARINTEL_PREFIX" doc:"Prefix of the keys in which StarIntel keeps its own leases on the same Valkey, usually starintel:target-lease:v1. With it, a target that StarIntel has leased is busy for the sidecars, and the other way round. Not for a Valkey Cluster. Without it, StarIntel and the sidecars do not know each other's leases"`

	Registry         string `env:"REGISTRY" default:"couchdb" doc:"Second record of fencing tokens: couchdb, off or trust-store. With off, the lease store must be recovered after each of its restarts. With trust-store, the sidecar trusts the lease store after a restart, and tokens can repeat when it has lost data" choice:"couchdb,off,trust-store"`
	RegistryURL      URL    `env:"REGISTRY_URL" doc:"CouchDB of the registry, with credentials that may write it. Without it, COUCHDB_URL with its credentials"`
	RegistryPassword Secret `env:"REGISTRY_PASSWORD" doc:"Password at the registry's CouchDB. It replaces the one in the URL" file:"yes"`
	RegistryCAFile   string `env:"REGISTRY_CA_FILE" doc:"Certificates of the authorities that sign the certificate of the registry's CouchDB, PEM. Without it, those of COUCHDB_CA_FILE"`
	RegistryDatabase string `env:"REGISTRY_DATABASE" default:"fencerider-registry" doc:"CouchDB database of the registry. Only sidecars write to it"`

	CouchDBURL      URL           `env:"COUCHDB_URL" doc:"CouchDB. The sidecar uses the credentials for settlement, and for workers with COUCH_LOGIN=sidecar. Without it the CouchDB proxy is off"`
	CouchDBPassword Secret        `env:"COUCHDB_PASSWORD" doc:"Password at CouchDB. It replaces the one in the URL" file:"yes"`
	CouchDBCAFile   string        `env:"COUCHDB_CA_FILE" doc:"Certificates of the authorities that sign CouchDB's certificate, PEM, for https://"`
	CouchDBHosts    []string      `env:"COUCHDB_HOSTS" doc:"Nodes of one CouchDB, host:port with commas between, instead of the host of the URL. The sidecar uses the next one when one cannot be reached"`
	CouchDBLifetime time.Duration `env:"COUCHDB_CONNECTION_LIFETIME" default:"1m" doc:"How long the sidecar sends new requests on a connection to CouchDB. After a failover behind a name, it uses the new server within this time" min:"1s" max:"24h"`
	AMQPURL         URL           `env:"AMQP_URL" doc:"RabbitMQ, amqp:// or amqps://. The sidecar uses the credentials for settlement, and for workers with AMQP_LOGIN=sidecar. Without it the RabbitMQ proxy is off"`
	AMQPHosts       []string      `env:"AMQP_HOSTS" doc:"Nodes of one RabbitMQ cluster, host:port with commas between, instead of the host of the URL. The sidecar uses the next one when one cannot be reached"`
	AMQPPassword    Secret        `env:"AMQP_PASSWORD" doc:"Password at RabbitMQ. It replaces the one in the URL" file:"yes"`
	AMQPCAFile      string        `env:"AMQP_CA_FILE" doc:"Certificates of the authorities that sign RabbitMQ's certificate, PEM, for amqps://"`
	AMQPCertFile    string        `env:"AMQP_CERT_FILE" doc:"Certificate that the sidecar shows to RabbitMQ, PEM. Workers that log in with EXTERNAL get the user of this certificate"`
	AMQPKeyFile     string        `env:"AMQP_KEY_FILE" doc:"Private key of AMQP_CERT_FILE, PEM. Others must not be able to read it"`

	CouchLogin     string `env:"COUCH_LOGIN" default:"worker" doc:"Credentials with which workers' requests reach CouchDB: worker (their own) or sidecar (those of COUCHDB_URL; workers need none)" choice:"worker,sidecar"`
	AMQPLogin      string `env:"AMQP_LOGIN" default:"worker" doc:"Credentials with which workers' connections reach RabbitMQ: worker (their own) or sidecar (those of AMQP_URL; workers need none)" choice:"worker,sidecar"`
	WorkerPassword Secret `env:"WORKER_PASSWORD" doc:"Password that workers must send, with any user name, where the sidecar logs in for them. Without it everybody who reaches the listener can use it" file:"yes"`

	WorkersFile string `env:"WORKERS_FILE" doc:"File for several workers behind this sidecar, YAML. It names each worker by its user or a token, and the leases that it may use. Nobody else can connect"`

	CouchListen     string   `env:"COUCH_LISTEN" default:"127.0.0.1:5984" doc:"Where workers reach CouchDB"`
	CouchListenCert string   `env:"COUCH_LISTEN_CERT_FILE" doc:"Certificate of COUCH_LISTEN, PEM. Workers then use https"`
	CouchListenKey  string   `env:"COUCH_LISTEN_KEY_FILE" doc:"Private key of COUCH_LISTEN_CERT_FILE, PEM. Others must not be able to read it"`
	AMQPListen      string   `env:"AMQP_LISTEN" default:"127.0.0.1:5672" doc:"Where workers reach RabbitMQ"`
	AMQPListenCert  string   `env:"AMQP_LISTEN_CERT_FILE" doc:"Certificate of AMQP_LISTEN, PEM. Workers then use amqps"`
	AMQPListenKey   string   `env:"AMQP_LISTEN_KEY_FILE" doc:"Private key of AMQP_LISTEN_CERT_FILE, PEM. Others must not be able to read it"`
	AdminListen     string   `env:"ADMIN_LISTEN" default:"127.0.0.1:9464" doc:"Address for health, metrics and the status page; \"off\" for none"`
	Expose          []string `env:"EXPOSE" doc:"Which of couch, amqp and admin may listen on an address that other machines reach, with commas between. Whoever reaches couch or amqp writes with this sidecar's leases" choice:"couch,amqp,admin"`
	SocketDir       string   `env:"SOCKET_DIR" default:"/run/fencerider" doc:"Directory of control.sock and events.sock. The sidecar creates it with mode 0700 if it does not exist"`
	StateFile       string   `env:"STATE_FILE" doc:"File with which a restarted sidecar takes up its leases again, and knows which jobs may still run. Without it, state.json in SOCKET_DIR; \"off\" for none"`
	SocketMode      string   `env:"SOCKET_MODE" default:"0600" doc:"File mode of both sockets, octal. Only the sidecar's user and root get in, whatever the mode, unless WORKERS_FILE names others"`

	// Released versions ignore variables that begin with SERVICE_, so a new manifest also starts an older image.
	ProbeToken Secret `env:"SERVICE_PROBE_TOKEN" doc:"Token that the kubelet's probes of the worker show in the header Fencerider-Probe. The chart and fencerider inject set it"`

	Mode             string   `env:"MODE" default:"enforce" doc:"enforce, or observe: every write passes unchanged, nothing is protected, and what would be refused is logged and counted" choice:"enforce,observe"`
	PolicyFile       string   `env:"POLICY_FILE" doc:"Which lease a write needs, YAML. Without it every write needs the sidecar's single lease"`
	OperationClasses []string `env:"OPERATION_CLASSES" component:"yes" default:"default" doc:"Closed list of operation classes, separated by commas"`

	PrincipalID  string `env:"PRINCIPAL_ID" default:"fencerider" doc:"Owner of the leases of this sidecar"`
	ClientID     string `env:"CLIENT_ID" default:"sidecar" doc:"Client software named in leases"`
	CredentialID string `env:"CREDENTIAL_ID" default:"local" doc:"Name of the credential in leases. It is not a secret"`
	InstanceID   string `env:"INSTANCE_ID" doc:"Name of this run of the sidecar in leases. Without it, each start chooses a new one"`

	LeaseTenantID        string        `env:"LEASE_TENANT_ID" component:"yes" doc:"Identity: tenant. The components given here are also the defaults of requests on the control socket"`
	LeaseProgramID       string        `env:"LEASE_PROGRAM_ID" component:"yes" doc:"Identity: program"`
	LeaseTargetNamespace string        `env:"LEASE_TARGET_NAMESPACE" doc:"Identity: namespace of the target"`
	LeaseTargetID        string        `env:"LEASE_TARGET_ID" doc:"Identity: target. When it is set, the lease is acquired at the start and kept"`
	LeaseActorName       string        `env:"LEASE_ACTOR_NAME" component:"yes" doc:"Identity: actor"`
	LeaseWorkflowName    string        `env:"LEASE_WORKFLOW_NAME" default:"default" doc:"Identity: workflow"`
	LeaseOperationClass  string        `env:"LEASE_OPERATION_CLASS" default:"default" doc:"Identity: operation class"`
	LeaseExecutionID     string        `env:"LEASE_EXECUTION_ID" doc:"Execution named in the lease and in stamps. Without it, the sidecar chooses one"`
	LeaseJobID           string        `env:"LEASE_JOB_ID" doc:"Job named in the lease. Without it, the sidecar chooses one"`
	LeaseTraceID         string        `env:"LEASE_TRACE_ID" doc:"Trace named in the lease and in stamps. Without it, the sidecar chooses one"`
	LeaseTTL             time.Duration `env:"LEASE_TTL" default:"0s" doc:"TTL of the lease acquired at the start; 0 means TTL_DEFAULT" min:"0s" max:"24h"`
	LeaseMaxLifetime     time.Duration `env:"LEASE_MAX_LIFETIME" default:"0s" doc:"Maximum lifetime of the lease acquired at the start; 0 means MAX_LIFETIME_DEFAULT" min:"0s" max:"720h"`
	LeaseWait            time.Duration `env:"LEASE_WAIT" default:"0s" doc:"How long the start may wait for its lease; 0 means for ever" min:"0s" max:"720h"`
	LeaseExpiring        time.Duration `env:"LEASE_EXPIRING" default:"1m" doc:"How long before the maximum lifetime of a lease its worker gets lease_expiring, at most half of that lifetime; 0 means never" min:"0s" max:"24h"`
	LeaseHeartbeat       time.Duration `env:"LEASE_HEARTBEAT" default:"0s" doc:"How long a worker may send nothing on the event socket before the lease acquired at the start is released; 0 means for any time" min:"0s" max:"1h"`
	LeaseHeartbeatFirst  time.Duration `env:"LEASE_HEARTBEAT_FIRST" default:"1m" doc:"How long the first heartbeat may take, and the first connection of a worker after a restart of the sidecar" min:"1s" max:"1h"`
	LeaseOnConflict      string        `env:"LEASE_ON_CONFLICT" default:"wait" doc:"What the start does when somebody else holds the lease: wait (LEASE_WAIT), or exit, with code 4" choice:"wait,exit"`
	LeaseOnLoss          string        `env:"LEASE_ON_LOSS" default:"stay" doc:"What the sidecar does when the lease is lost: stay (it refuses every write until the worker was restarted), exit (with code 5, or 0 when the worker has released the lease), or reacquire, with a new token. Use reacquire only for workers that stop at lease_lost and start over at lease_acquired. Other workers would write outdated data under the new lease" choice:"stay,exit,reacquire"`
	WorkerEnds           bool          `env:"WORKER_ENDS_WITH_SIDECAR" default:"false" doc:"Set this where the supervisor ends the worker whenever the sidecar ends, and starts it after the sidecar, as the units for systemd do. Every sidecar that starts then has a new worker. Otherwise a sidecar waits at its start until a worker that has used a lease was restarted"`
	LeaseOnLossConsumers string        `env:"LEASE_ON_LOSS_CONSUMERS" default:"keep" doc:"What the sidecar does with consumers of RabbitMQ when a lease is lost: keep them, or stop them: it closes their channel, so that their messages return to the queue" choice:"keep,stop"`

	LendWait     time.Duration `env:"LEND_WAIT" default:"10s" doc:"How long a write or a delivery waits for another holder, where the sidecar acquires the lease by itself (acquire in the policy), and how long a full worker keeps jobs beyond its prefetch" min:"100ms" max:"30s"`
	LendPrefetch int           `env:"LEND_PREFETCH" default:"10" doc:"How many messages with a lease a consumer gets before it acknowledges, where the policy says acquire: on_delivery and the consumer sets no prefetch" min:"1" max:"65535"`
	LendReturns  int           `env:"LEND_RETURNS" default:"5" doc:"How often on_conflict: requeue returns a message to a quorum queue because somebody else has its target. After that it keeps the message, since RabbitMQ 4.0 to 4.2 drops messages that come back too often" min:"1" max:"1000"`
	LendIdle     time.Duration `env:"LEND_IDLE" default:"5s" doc:"How long the sidecar keeps an unused lease that it has acquired by itself (acquire in the policy)" min:"100ms" max:"1h"`
	LendHold     time.Duration `env:"LEND_HOLD" default:"10m" doc:"Longest time of a job's first run, of the wait for a lost job, and of a lease that is acquired for writes (acquire in the policy)" min:"1s" max:"24h"`
	LendPause    time.Duration `env:"LEND_PAUSE" default:"1m" doc:"How long a lease that an operator has taken away is not acquired again by the sidecar itself (acquire in the policy, or LEASE_ON_LOSS=reacquire)" min:"1s" max:"24h"`

	TTLMin             time.Duration `env:"TTL_MIN" default:"1s" doc:"A TTL must be longer than this" min:"0s" max:"1h"`
	TTLDefault         time.Duration `env:"TTL_DEFAULT" default:"30s" doc:"TTL of a lease whose request names none" min:"1ms" max:"1h"`
	TTLMax             time.Duration `env:"TTL_MAX" default:"300s" doc:"Longest TTL that a request may ask for" min:"1ms" max:"24h"`
	MaxLifetimeDefault time.Duration `env:"MAX_LIFETIME_DEFAULT" default:"1h" doc:"Maximum lifetime of a lease with all renewals, where a request names none" min:"1s" max:"720h"`
	MaxLifetimeCeiling time.Duration `env:"MAX_LIFETIME_CEILING" default:"24h" doc:"Longest maximum lifetime that a request may ask for" min:"1s" max:"720h"`
	RetryWindow        time.Duration `env:"RETRY_WINDOW" default:"24h" doc:"How long after a lease's maximum lifetime a repeated request still gets its first result" min:"1m" max:"720h"`
	Deadline           time.Duration `env:"DEADLINE_DEFAULT" default:"5s" doc:"Deadline of a lease operation whose request names none" min:"100ms" max:"1m"`
	DeadlineCeiling    time.Duration `env:"DEADLINE_CEILING" default:"60s" doc:"Longest deadline that a request may ask for" min:"100ms" max:"10m"`

	ArrivalBound  time.Duration `env:"ARRIVAL_BOUND" default:"5s" doc:"How long after its acceptance a write may be sent. All sidecars of a namespace must have the same value" min:"100ms" max:"60s"`
	WriteTimeout  time.Duration `env:"WRITE_TIMEOUT" default:"15s" doc:"How long a write may wait until it is accepted, including the settlement of earlier writes" min:"100ms" max:"10m"`
	SweepInterval time.Duration `env:"SWEEP_INTERVAL" default:"5s" doc:"Pause between two rounds of the sweeper" min:"100ms" max:"1h"`
	LogMaxEntries int           `env:"LOG_MAX_ENTRIES" default:"10000" doc:"Highest number of unfinished writes of one lock" min:"1" max:"1000000"`
	LogMaxBytes   int64         `env:"LOG_MAX_BYTES" default:"67108864" doc:"Largest size of one lock's commit log" min:"1024" max:"1073741824"`
	EffectMax     int           `env:"EFFECT_MAX_BYTES" default:"1048576" doc:"Largest document that the commit log carries. Where it is set, also the largest fenced message, which otherwise has up to 16 MiB" min:"1024" max:"16777216"`

	CouchMaxBody       int64 `env:"COUCH_MAX_BODY_BYTES" default:"67108864" doc:"Largest body of a fenced document write, uncompressed. Unless it is set, at most a third of the memory budget" min:"1024" max:"67108864"`
	CouchMaxBulkDocs   int   `env:"COUCH_MAX_BULK_DOCS" default:"10000" doc:"Highest number of documents in one _bulk_docs" min:"1" max:"100000"`
	CouchMaxAttachment int64 `env:"COUCH_MAX_ATTACHMENT_BYTES" default:"1073741824" doc:"Largest attachment of a fenced write" min:"1024" max:"17179869184"`
	CouchMaxWrites     int   `env:"COUCH_MAX_WRITES" default:"64" doc:"Highest number of fenced writes in memory" min:"1" max:"10000"`
	AMQPMaxConnections int   `env:"AMQP_MAX_CONNECTIONS" default:"1000" doc:"Highest number of connections from workers to RabbitMQ" min:"1" max:"100000"`
	AMQPMaxMessage     int   `env:"AMQP_MAX_MESSAGE_BYTES" default:"16777216" doc:"Largest body of any message, except in observe mode" min:"1024" max:"134217728"`

	APIListen      string        `env:"API_LISTEN" default:"off" doc:"Address of the lease API over TCP, for requests with an API key; \"off\" for none"`
	APICertFile    string        `env:"API_TLS_CERT_FILE" doc:"Certificate of API_LISTEN, PEM. Without it API_LISTEN must be a loopback address"`
	APIKeyFile     string        `env:"API_TLS_KEY_FILE" doc:"Private key of API_TLS_CERT_FILE, PEM. Others must not be able to read it"`
	APIKeysFile    string        `env:"API_KEYS_FILE" doc:"File of API keys, created by fencerider key create. Without it no key is accepted, also not on the control socket"`
	APIPepper      Secret        `env:"API_PEPPER" doc:"Secret of at least 32 bytes that goes into the hashes of API keys" file:"yes"`
	APIRate        float64       `env:"API_RATE" default:"50" doc:"Requests a second that one principal with an API key may send" min:"0.1" max:"100000"`
	APIBurst       int           `env:"API_BURST" default:"100" doc:"Requests that one principal with an API key may send at once" min:"1" max:"100000"`
	APIConcurrency int           `env:"API_CONCURRENCY" default:"256" doc:"Highest number of requests that the lease API handles at once" min:"1" max:"100000"`
	LeasesMax      int           `env:"LEASES_MAX" default:"10000" doc:"Active leases that one principal may acquire through one sidecar, counted anew after its restart" min:"1" max:"1000000"`
	WaitMax        time.Duration `env:"WAIT_MAX" default:"30s" doc:"Longest time that an acquisition may wait for a lease" min:"1s" max:"10m"`
	LocalScope     string        `env:"LOCAL_SCOPE" default:"identity" doc:"Identities that requests on the control socket may name: identity (only the tenant, program and actor of LEASE_...; without LEASE_TENANT_ID, only the tenants that the policy names) or any" choice:"identity,any"`

	ControlSocket string `env:"CONTROL_SOCKET" doc:"Control socket that commands such as fencerider lease use. Without it, control.sock in SOCKET_DIR. fencerider exec sets it for its worker"`
	APIURL        URL    `env:"API_URL" doc:"Lease API that fencerider lease uses, http:// or https://. Without it, the control socket"`
	APIKey        Secret `env:"API_KEY" doc:"API key that fencerider lease uses" file:"yes"`
	APICAFile     string `env:"API_CA_FILE" doc:"Certificates of the authorities that fencerider lease trusts, PEM"`

	AuditFile         string `env:"AUDIT_FILE" doc:"File that gets every audit event, synced, mode 0600"`
	AuditFileMaxBytes int64  `env:"AUDIT_FILE_MAX_BYTES" default:"67108864" doc:"Size at which the audit file is renamed and a new one begins" min:"4096" max:"1099511627776"`
	AuditFileKeep     int    `env:"AUDIT_FILE_KEEP" default:"10" doc:"Number of renamed audit files that are kept" min:"1" max:"10000"`
	AuditDatabase     string `env:"AUDIT_DATABASE" doc:"CouchDB database that gets every audit event"`

	DrainTimeout    time.Duration `env:"DRAIN_TIMEOUT" default:"10s" doc:"How long the sidecar waits at its end for accepted writes" min:"100ms" max:"10m"`
	ShutdownTimeout time.Duration `env:"SHUTDOWN_TIMEOUT" default:"20s" doc:"How long the end of the sidecar may take" min:"100ms" max:"10m"`
	LogLevel        string        `env:"LOG_LEVEL" default:"info" doc:"debug, info, warn or error; fencerider log-level changes it while the sidecar runs" choice:"debug,info,warn,error"`
	LogFormat       string        `env:"LOG_FORMAT" default:"auto" doc:"json, console (lines for people) or auto: console where standard error is a terminal" choice:"json,console,auto"`

	CertificateWarn time.Duration `env:"CERTIFICATE_WARN" default:"336h" doc:"How long before a certificate expires the log and fencerider doctor warn of it: the sidecar's own and those of the servers" min:"1h" max:"8760h"`

	OTLPEndpoint URL     `env:"OTLP_ENDPOINT" doc:"Collector for spans of fenced writes (OTLP over HTTP), such as http://127.0.0.1:4318. Without it there are no spans"`
	OTLPRatio    float64 `env:"OTLP_RATIO" default:"1" doc:"Share of traces that are sent, where the worker's traceparent does not say whether to send them" min:"0" max:"1"`

	AllowVolatile bool `env:"ALLOW_VOLATILE_STORE" default:"false" doc:"For development only: accept a lease store that can lose or evict data. No guarantee holds then"`

	// given has the variables that have a value.
	given []string
}

// IsSet reports whether a setting, named without its prefix, has a value of its own in place of its default.
func (c *Config) IsSet(name string) bool { return slices.Contains(c.given, Prefix+name) }
