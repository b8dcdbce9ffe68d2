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
)

// Gate is the fence as the sidecar runs it: [fence.Coordinator], or a stand-in in
// tests of this package.
type Gate interface {
	fence.Gate
	// Run does the fence's background work until ctx ends.
	Run(ctx context.Context) error
	leases.Settler
	// Drain waits until accepted commits are finished.
	Drain(ctx context.Context) error
	// Open counts the accepted commits that are not finished.
	Open() int
	// Blocked returns the locks whose new writes wait, the longest wait first.
	Blocked() []fence.Blocked
}

// Rabbit is the server for AMQP.
type Rabbit interface {
	Serve(ctx context.Context, ln net.Listener) error
	Shutdown(ctx context.Context) error
	// Connections is how many workers are connected.
	Connections() int
	// Consuming reports whether a worker has a consumer or a job, or has asked for one since the last call.
	Consuming() bool
	// LeaseLost closes the channels with messages that this lease was acquired for. With consumers set it also closes the channels that
	// consume messages for the lease.
	LeaseLost(ref leaseclient.Ref, consumers bool)
	// JobFinished replaces LeaseLost for a lease that the acknowledgement of its only job has released.
	JobFinished(ref leaseclient.Ref)
	// StoreLost is called when the lease store is unreachable, so that successors need not wait for endings that
	// this sidecar cannot deliver.
	StoreLost()
	// Flush returns when the messages that workers have written so far are decided.
	Flush(ctx context.Context) error
	// Disconnect closes all connections, and returns when none of their commands is still being processed.
	Disconnect(ctx context.Context) error
}

// Check is one part of readiness.
type Check struct {
	Name  string
	Probe func(ctx context.Context) error
	// Handshake is set for RabbitMQ alone. It waits for a reply, where Probe may rely on one that is some seconds old.
	Handshake func(ctx context.Context) error
	// Login, when set, is checked after a probe that has passed.
	Login *Login
	// Explain, if set, returns the cause of a failure and its remedy for the log. It may contact the server.
	Explain func(ctx context.Context, err error) (cause, remedy string)
	// Remedy, if set, returns the remedy for the status, without a call to the server.
	Remedy func(err error) string
}

// Options are the finished parts of a sidecar. The caller closes them after [Sidecar.Run].
type Options struct {
	Store leases.Store
	Gate  Gate
	// Leases must not be started yet. Its store reports the results of acquisitions to Waits.
	Leases *leases.Manager
	Waits  *roster.Waits
	Jobs   *jobs.Table
	// Crashes has the jobs that keep crashing the worker; nil in observe mode.
	Crashes *crashloop.Watch
	// Couch and Rabbit are the adapters that workers connect to. A nil adapter is off.
	Couch  CouchAdapter
	Rabbit Rabbit
	// API says who may use the lease API, and how much. The sidecar adds the parts.
	API api.Options

	Owner leaseclient.Owner
	// Fixed is the lease that the configuration names; nil without one.
	Fixed *fixedtarget.Lease
	// ExitRestartsWorker lets the sidecar exit when a queue worker must be restarted, because one supervisor restarts both.
	ExitRestartsWorker bool
	// NoConsumerTimeout is how long the worker may have neither a consumer nor a job before it is restarted. Zero means for ever.
	NoConsumerTimeout time.Duration
	// State is the state file, or nil.
	State *state.File
	// Policy returns the policy in force; nil without one.
	Policy func() *policy.Policy
	// Observe means that the adapters let every write pass. The status and the log say so, and checks that only
	// fencing needs do not affect readiness.
	Observe bool
	// ErrorTypesOnly leaves out the messages of the errors that workers report.
	ErrorTypesOnly bool
	// StopConsumers stops the consumers that take messages for a lost lease.
	StopConsumers bool
	// DrainTimeout bounds the wait for accepted commits at shutdown, and Shutdown bounds the whole shutdown.
	DrainTimeout, ShutdownTimeout time.Duration

	Listeners
	Health
	Reports
	Hooks
	Child Child

	// Audit records every request.
	Audit   *audit.Log
	Metrics *Metrics
	// LeaseIDs counts the writes that name no lease. It may be nil.
	LeaseIDs *fence.LeaseIDMonitor
	// Recent has the latest refusals and losses, and Budget is the memory of the adapters. The status shows both.
	Recent *Recent
	Budget *budget.Budget
	Logger *zap.Logger
	// LogLevel is the logger's level. If it is nil, the level cannot be changed.
	LogLevel *zap.AtomicLevel
	Version  string
}

// Listeners say where a sidecar listens, and who may connect.
type Listeners struct {
	// APIListen is where holders of API keys reach the API. An empty AdminListen or APIListen turns that listener
	// off.
	CouchListen, AMQPListen, AdminListen, APIListen string
	// A listener without a certificate serves in the clear.
	CouchTLS, AMQPTLS, APITLS *tls.Config

	SocketDir  string
	SocketMode os.FileMode
	// WorkerUID is a further user who may do everything on the sockets. Root always may.
	WorkerUID int
	// Workers, if set, may also use the sockets. Each is identified by its user, and limited to its own leases.
	Workers *workers.Workers
}

// Health holds the sidecar's checks and measurements.
type Health struct {
	Checks []Check
	// Probes says which probes of the worker's container the sidecar believes.
	Probes Probes
	// StoreMemory returns how full the lease store is. It may be nil.
	StoreMemory func(ctx context.Context) (leaseclient.Memory, error)
	// CountQuarantined counts the locks of the namespace that have quarantined commits. It may be nil.
	CountQuarantined func(ctx context.Context) (int, error)
	// Releases are the releases that wait for the registry. It may be nil.
	Releases Releases
	// CheckFormat, if set, warns of a namespace that needs an upgrade. It is called until it has succeeded once.
	CheckFormat func(ctx context.Context) error
}

// Reports let a sidecar inform other sidecars and operators. Without them it writes no report and answers no
// question.
type Reports struct {
	// Roster keeps the sidecar's report, and About describes the sidecar there.
	Roster roster.Writer
	About  func() roster.About
	// Scope, when set, returns the identity without a target by which readers see this sidecar's jobs without a key.
	Scope func() leaseclient.Identity
	// Why answers questions about targets and sidecars.
	Why *why.Explainer
}

// Hooks are the calls from a sidecar to whoever has built it.
type Hooks struct {
	// Reload reads policy and certificates again. It is safe for concurrent use.
	Reload func() control.Reload
	// ReplacedPolicies, when set, returns the digests of the policies that reloads have replaced.
	ReplacedPolicies func() []string
	// IsPolicyEdited, when set, reports whether the policy file differs from the policy in force.
	IsPolicyEdited func(context.Context) bool
	// OnLease, when set, is called when writes may present a lease, and with the reason when that lease has ended.
	OnLease func(ref leaseclient.Ref, ended leaseclient.LossReason)
	// OnNewWorker, when set, is called when nothing of the previous worker is left.
	OnNewWorker func()
	// Control has further endpoints of the control socket, by their patterns.
	Control map[string]http.HandlerFunc
}

// Child is a worker that is the sidecar's child. The zero value stands for none.
type Child struct {
	// Start is called once, when every listener accepts. addr is [Sidecar.Addr].
	Start func(addr func(name string) string)
	// Started is closed at the worker's first start, which waits for the servers and for a fixed lease.
	Started <-chan struct{}
	// Stopping is closed when a signal asks the worker to end. The sidecar's own shutdown follows the worker's exit.
	Stopping <-chan struct{}
	// Exited is closed when the worker has exited. Its lease is not released before that. If the worker runs for
	// longer than Time, its lease is left to expire.
	Exited      <-chan struct{}
	GracePeriod time.Duration
}

// CouchAdapter serves the workers' requests for CouchDB.
type CouchAdapter interface {
	http.Handler
	// Shutdown ends the feeds, and waits for the requests that may write.
	Shutdown(ctx context.Context) error
}
