package proxy

import (
	"context"
	"crypto/tls"
	"net"
	"net/http"
	"os"
	"time"

	"go.uber.org/zap"

	"github.com/starintel/fencerider/fence"
	"github.com/starintel/fencerider/fence/budget"
	"github.com/starintel/fencerider/fence/jobs"
	"github.com/starintel/fencerider/fence/leases"
	"github.com/starintel/fencerider/fence/policy"
	"github.com/starintel/fencerider/fence/state"
	"github.com/starintel/fencerider/fence/workers"
	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/proxy/api"
	"github.com/starintel/fencerider/proxy/audit"
	"github.com/starintel/fencerider/proxy/control"
	"github.com/starintel/fencerider/proxy/crashloop"
	"github.com/starintel/fencerider/proxy/fixedtarget"
	"github.com/starintel/fencerider/proxy/roster"
	"github.com/starintel/fencerider/proxy/why"
	"github.com/starintel/fencerider/rabbit"
	"github.com/starintel/fencerider/rabbit/dispatch"
)

// Gate is a [fence.Gate] plus the methods that the sidecar needs to run, monitor and drain it. It
// is implemented by [fence.Coordinator], and by a fake in this package's tests.
type Gate interface {
	fence.Gate
	// Run performs the gate's background work until ctx is done.
	Run(ctx context.Context) error
	leases.Settler
	// Drain blocks until all accepted commits have finished.
	Drain(ctx context.Context) error
	// Open returns the number of commits that have been accepted but haven't finished.
	Open() int
	// Blocked returns the locks whose new writes are blocked, sorted with the longest wait first.
	Blocked() []fence.Blocked
}

// Rabbit is the AMQP proxy that workers connect to instead of RabbitMQ.
type Rabbit interface {
	Serve(ctx context.Context, ln net.Listener) error
	Shutdown(ctx context.Context) error
	// Connections returns the number of open worker connections.
	Connections() int
	// Consuming reports whether a worker has a consumer or an unacknowledged job, or has sent
	// basic.consume or basic.get since the previous call.
	Consuming() bool
	// Stalls returns the queues from which a limit keeps the proxy from fetching more jobs, although
	// the worker has room.
	Stalls() []rabbit.Stall
	// PossibleStalls returns the consumers whose queue is either stalled or empty.
	PossibleStalls() []dispatch.Stall
	// DelayedJobs returns how many jobs of each queue are waiting for their countdown or ETA.
	DelayedJobs() map[jobs.QueueID]int
	// LeaseLost handles the deliveries that depended on a lease that is now lost. Depending on the
	// policy, it requeues them or closes their channels. If consumers is true, it also closes the
	// channels that could receive further messages for the lease.
	LeaseLost(ref leaseclient.Ref, consumers bool)
	// JobFinished is called instead of LeaseLost when a lease was released because its only job was
	// acknowledged.
	JobFinished(ref leaseclient.Ref)
	// StoreLost is called when the lease store is unreachable. During the outage, this sidecar
	// can't record the outcomes of its commits (accepted writes) in the store. The call ensures
	// that the next lease holders don't have to wait for those outcomes.
	StoreLost()
	// Flush blocks until every message that workers have published so far has been accepted or
	// refused.
	Flush(ctx context.Context) error
	// Disconnect closes all worker connections, and blocks until none of their commands is still
	// being processed.
	Disconnect(ctx context.Context) error
}

// Check is a readiness check of one upstream server.
type Check struct {
	Name  string
	Probe func(ctx context.Context) error
	// Handshake is set only for RabbitMQ. It always performs a new handshake with the broker,
	// whereas Probe may reuse a result that is a few seconds old.
	Handshake func(ctx context.Context) error
	// Login, if set, checks the sidecar's credentials after Probe has succeeded.
	Login *Login
	// Explain, if set, returns the cause of a failed check and how to fix it, for use in the log.
	// It may contact the server.
	Explain func(ctx context.Context, err error) (cause, remedy string)
	// Remedy, if set, returns advice on how to fix a failed check, for use in the status. It must
	// not contact the server.
	Remedy func(err error) string
}

// Options holds a sidecar's settings and its already constructed dependencies. The caller closes
// the dependencies after [Sidecar.Run] returns.
type Options struct {
	Store leases.Store
	Gate  Gate
	// Leases is the lease manager, which must not have been started yet. The lease store that the
	// manager uses must report the result of each acquire request to the Waits field.
	Leases *leases.Manager
	Waits  *roster.Waits
	Jobs   *jobs.Table
	// Crashes tracks the jobs that repeatedly crash the worker. It is nil in observe mode.
	Crashes *crashloop.Watch
	// Couch and Rabbit are the CouchDB and RabbitMQ adapters that workers connect to. A nil adapter
	// is disabled.
	Couch  CouchAdapter
	Rabbit Rabbit
	// API configures the authorization and limits of the lease API. [New] fills in its
	// dependencies, such as the store and the logger.
	API api.Options

	Owner leaseclient.Owner
	// Fixed describes the lease on the configured fixed key. It is nil if no fixed key is
	// configured.
	Fixed *fixedtarget.Lease
	// ExitRestartsWorker makes the sidecar exit when a queue worker must be restarted. It is for
	// deployments in which one supervisor restarts the sidecar and the worker together.
	ExitRestartsWorker bool
	// NoConsumerTimeout is how long the worker may have neither a consumer nor a job before it is
	// restarted. Zero disables the timeout.
	NoConsumerTimeout time.Duration
	// State is the file in which leases are saved across restarts of the sidecar. It may be nil.
	State *state.File
	// Policy returns the current policy, or nil if no policy is configured.
	Policy func() *policy.Policy
	// Observe enables observe mode, in which the adapters allow every write. The status and the log
	// warn about this, and the checks that only fencing needs don't affect readiness.
	Observe bool
	// ErrorTypesOnly makes the sidecar record only the type of an error that a worker reports, and
	// discard the error message.
	ErrorTypesOnly bool
	// StopConsumers controls what happens to the worker's consumers when a lease is lost. If it is
	// set, the sidecar stops the consumers that receive messages for that lease.
	StopConsumers bool
	// DrainTimeout limits how long a shutdown waits for accepted commits to finish. ShutdownTimeout
	// limits the shutdown as a whole.
	DrainTimeout, ShutdownTimeout time.Duration

	Listeners
	Health
	Reports
	Hooks
	Child Child

	// Audit is the audit log, in which every request is recorded.
	Audit   *audit.Log
	Metrics *Metrics
	// LeaseIDs counts the writes that were sent without a lease ID. It may be nil.
	LeaseIDs *fence.LeaseIDMonitor
	// Recent records the latest refused writes and lost leases, and Budget tracks the adapters'
	// memory usage. Both are shown in the status.
	Recent *Recent
	Budget *budget.Budget
	Logger *zap.Logger
	// LogLevel lets the control socket change the logger's level at runtime. If it is nil, the
	// level can't be changed.
	LogLevel *zap.AtomicLevel
	Version  string
}

// Listeners configures the addresses that a sidecar listens on, and who may connect to them.
type Listeners struct {
	// These are the TCP listen addresses. APIListen serves the lease API to remote clients, which
	// authenticate with API keys. An empty AdminListen or APIListen disables that listener.
	CouchListen, AMQPListen, AdminListen, APIListen string
	// These are the TLS configurations of the listeners. If a configuration is nil, its listener
	// doesn't use TLS.
	CouchTLS, AMQPTLS, APITLS *tls.Config

	SocketDir  string
	SocketMode os.FileMode
	// WorkerUID is an additional Unix user with full access to the sockets. Root always has full
	// access.
	WorkerUID int
	// Workers, if set, lists further workers that may use the sockets. Each worker is identified by
	// its Unix user and can access only its own leases.
	Workers *workers.Workers
}

// Health holds the sidecar's readiness checks and its sources of health metrics.
type Health struct {
	Checks []Check
	// Probes configures which requests the sidecar trusts as kubelet probes of the worker's
	// container.
	Probes Probes
	// StoreMemory returns the lease store's memory usage. It may be nil.
	StoreMemory func(ctx context.Context) (leaseclient.Memory, error)
	// CountQuarantined counts the locks of the namespace that have quarantined commits. It may be nil.
	CountQuarantined func(ctx context.Context) (int, error)
	// Releases tracks the lease releases that haven't been written to the registry yet. It may be
	// nil.
	Releases Releases
	// CheckFormat, if set, logs a warning if the namespace's data format needs an upgrade. It is
	// called periodically until it succeeds once.
	CheckFormat func(ctx context.Context) error
}

// Reports configures how a sidecar shares its state with other sidecars and with operators. If it
// is the zero value, the sidecar publishes no status report and doesn't serve queries such as
// `fencerider why`.
type Reports struct {
	// Roster stores the sidecar's status report. About returns the description of the sidecar that
	// goes into the report.
	Roster roster.Writer
	About  func() roster.About
	// Scope, if set, returns the lock identity under which this sidecar reports jobs that have no
	// key. The key in that identity is empty. The other components, such as the tenant, determine
	// who can see those jobs.
	Scope func() leaseclient.Identity
	// Why answers diagnostic queries about keys and sidecars, such as `fencerider why`.
	Why *why.Explainer
}

// Hooks are callbacks from a sidecar to the code that created it.
type Hooks struct {
	// Reload reloads the policy and the certificates. It must be safe for concurrent use.
	Reload func(control.ReloadOptions) control.Reload
	// ReplacedPolicies, if set, returns the digests of earlier policies that a reload has replaced.
	ReplacedPolicies func() []string
	// IsPolicyEdited, if set, reports whether the policy file differs from the loaded policy.
	IsPolicyEdited func(context.Context) bool
	// OnLease, if set, is called with an empty reason when a lease becomes usable for writes. It is
	// called again with the reason when the lease is released or lost.
	OnLease func(ref leaseclient.Ref, ended leaseclient.LossReason)
	// OnNewWorker, if set, is called once the previous worker is gone and all its connections are
	// closed.
	OnNewWorker func()
	// Control holds additional handlers for the control socket, keyed by [http.ServeMux] pattern.
	Control map[string]http.HandlerFunc
}

// Child describes a worker that runs as the sidecar's child process. The zero value means that
// there is no child process.
type Child struct {
	// Start is called once, when all listeners are accepting connections. Its argument is
	// [Sidecar.Addr].
	Start func(addr func(name string) string)
	// Started is closed when the worker process first starts. That happens only after the servers
	// are reachable and the lease on the fixed key, if any, has been acquired.
	Started <-chan struct{}
	// Stopping is closed when a signal asks the worker to stop. The sidecar's own shutdown begins
	// after the worker has exited.
	Stopping <-chan struct{}
	// Exited is closed when the worker process has exited. A shutdown doesn't release the worker's
	// leases before then. If the worker is still running after GracePeriod, its leases are left to
	// expire.
	Exited      <-chan struct{}
	GracePeriod time.Duration
}

// CouchAdapter proxies the workers' requests to CouchDB.
type CouchAdapter interface {
	http.Handler
	// Shutdown closes open changes feeds, and waits for the requests that may write to the
	// database.
	Shutdown(ctx context.Context) error
}
