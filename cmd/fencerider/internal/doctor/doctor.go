package doctor

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net/url"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/starintel/fencerider/cmd/fencerider/internal/diagnose"
	broker "github.com/starintel/fencerider/cmd/fencerider/internal/setup/rabbitmq"
	"github.com/starintel/fencerider/couch"
	"github.com/starintel/fencerider/couch/client"
	"github.com/starintel/fencerider/fence/policy"
	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/proxy/certs"
	"github.com/starintel/fencerider/proxy/control"
	"github.com/starintel/fencerider/proxy/display"
	"github.com/starintel/fencerider/proxy/roster"
)

// State is the outcome of a check.
type State string

// The possible outcomes of a check, from best to worst.
const (
	OK State = "ok"
	// NotChecked means that the check couldn't be run. [Finding.Do] may say how to make it
	// possible.
	NotChecked State = "not checked"
	// Warning means that the sidecar works, but most operators would want to fix the finding.
	Warning State = "warning"
	// Failed means that the sidecar won't work, or won't protect writes.
	Failed State = "failed"
)

// Finding is the result of one check.
type Finding struct {
	// Check is the name of the check, such as "couchdb: login".
	Check string `json:"check"`
	State State  `json:"state"`
	// Found describes what the check observed, and Do is the remedy. Do is empty if the state is
	// [OK].
	Found string `json:"found,omitempty"`
	Do    string `json:"do,omitempty"`
	// Optional marks a warning about an extra safeguard that a healthy deployment doesn't require.
	Optional bool `json:"optional,omitempty"`
}

// titleReplacer turns check names into more readable titles. The names themselves can't change,
// because programs identify checks by name in the JSON output.
var titleReplacer = strings.NewReplacer(
	"going round:", "bypassing the sidecar:",
	": settlement", ": unfinished writes",
	"lost jobs", "stale attempts",
	"lock of target ", "lock of key ",
	"quarantine of target ", "quarantine of key ",
	"rabbitmq: queues of jobs", "rabbitmq: job queues",
)

// Title returns the check's name as it is displayed in text output.
func (f Finding) Title() string { return titleReplacer.Replace(f.Check) }

// Lines formats the finding for text output, with its remedy, if any, on a second line.
func (f Finding) Lines() string {
	text := fmt.Sprintf("%-11s  %s: %s\n", f.State, display.Printable(f.Title()), display.Printable(f.Found))
	if f.Do != "" {
		text += fmt.Sprintf("%13s-> %s\n", "", display.Printable(f.Do))
	}
	return text
}

func optionalWarning(check, found, do string) Finding {
	return Finding{Check: check, State: Warning, Found: found, Do: do, Optional: true}
}

// okFinding returns a passing finding with a formatted description.
func okFinding(check, format string, args ...any) Finding {
	return Finding{Check: check, State: OK, Found: fmt.Sprintf(format, args...)}
}

func newFinding(check string, s State, found, do string) Finding {
	return Finding{Check: check, State: s, Found: found, Do: do}
}

// Store is the subset of the lease store's methods that the checks use.
type Store interface {
	leaseclient.LogReader
	leaseclient.Quarantine
	roster.Reader
	Ready(ctx context.Context) error
	Examine(ctx context.Context) (leaseclient.Examination, error)
	Memory(ctx context.Context) (leaseclient.Memory, error)
	Survey(ctx context.Context, shards int) ([]leaseclient.ShardState, error)
	CheckReservations(ctx context.Context) error
	Upgrade(ctx context.Context, dryRun bool) (oldShards int, err error)
}

// Servers holds a [diagnose.Server] for each configured server, which is used to explain that
// server's errors.
type Servers struct{ Store, Registry, CouchDB, AMQP diagnose.Server }

// explain returns the cause and remedy for an error from server. It ignores ctx's deadline, because
// the error may be that the check has timed out, and the diagnosis still needs time to probe the
// server.
func explain(ctx context.Context, server diagnose.Server, err error) diagnose.Problem {
	return server.Explain(context.WithoutCancel(ctx), err)
}

// failedFinding returns a [Failed] finding for p. lead is prepended to the problem's cause.
func failedFinding(check, lead string, p diagnose.Problem) Finding {
	return newFinding(check, Failed, lead+p.Cause, p.Remedy)
}

// Options specifies the servers and files to check. The checks for a nil or empty field are
// skipped.
type Options struct {
	Servers   Servers
	Store     Store
	Namespace string
	// StarIntelPrefix is the prefix of StarIntel's Valkey keys. It is set only if the lease store
	// shares its locks with StarIntel.
	StarIntelPrefix string
	// Registry is the CouchDB server that hosts the fencing token registry. Its URL is nil if the
	// registry is disabled. TrustStore is set if the deployment runs without a registry and instead
	// trusts the lease store never to lose data.
	Registry         client.Couch
	RegistryDatabase string
	TrustStore       bool
	// CouchDB and AMQP address the two servers with the sidecar's own credentials.
	CouchDB client.Couch
	AMQP    *url.URL
	// Guard reads the status of the guard, the validation function that checks stamps in a CouchDB
	// database.
	Guard *couch.Guard
	// AMQPHosts lists the RabbitMQ nodes as "host:port". If it is empty, the host in the AMQP URL
	// is used.
	AMQPHosts []string
	// AMQPTLS is the TLS configuration for RabbitMQ, or nil to trust the system's CAs. Its
	// VerifyConnection callback records when the broker's certificate expires.
	AMQPTLS *tls.Config
	// CouchLogin and AMQPLogin are set if the sidecar uses its own credentials for its workers'
	// requests to CouchDB and RabbitMQ, respectively.
	CouchLogin, AMQPLogin bool
	// WorkerCouchDB and WorkerAMQP address the servers directly, with a worker's credentials.
	WorkerCouchDB client.Couch
	WorkerAMQP    *url.URL
	// Management is the URL of RabbitMQ's management API.
	Management *url.URL
	// MaxConflictRequeues is how many times sidecars may requeue a job because another job holds
	// the lease for its key.
	MaxConflictRequeues int
	// Databases lists the databases that the policy fences by exact name. Patterns is set if the
	// policy also fences databases by pattern.
	Databases []string
	Patterns  bool
	Policy    *policy.Policy
	// HasPolicy is set if a policy file was given.
	HasPolicy bool
	// Certificates tracks the expiry of the sidecar's own certificates and those of its servers. It
	// may be nil.
	Certificates *certs.Watch
	// Status fetches the status of the local sidecar through the configured control socket.
	Status func(ctx context.Context) (control.Status, error)
	// UnderDev is set when checking a `fencerider dev` environment. Checks that matter only in
	// production are then skipped.
	UnderDev bool
	// Settings holds the caller's own findings about the settings, which are appended to the
	// results.
	Settings []Finding
}

// checkTimeout is the timeout for most checks. listTimeout applies to the checks that list all
// queues, because RabbitMQ takes several seconds to list 10,000 of them.
const checkTimeout, listTimeout = 10 * time.Second, time.Minute

// Examine runs all checks concurrently, and returns the findings in a fixed order.
func Examine(ctx context.Context, o Options) []Finding {
	if o.Management != nil {
		o.Management = new(broker.APIRoot(ctx, *o.Management, o.unwatchedTLS()))
	}
	groups := []struct {
		check func(ctx context.Context, o Options) []Finding
		time  time.Duration
	}{
		{checkStore, checkTimeout}, {checkShards, checkTimeout}, {checkRegistry, checkTimeout}, {checkReservations, checkTimeout},
		{checkCouchDB, checkTimeout}, {checkRabbitMQ, checkTimeout},
		{checkJobQueues, listTimeout}, {checkDeadLetters, listTimeout}, {checkStaleAttempts, checkTimeout}, {checkBypass, checkTimeout},
		{checkPolicy, checkTimeout}, {checkLocalSidecar, checkTimeout},
		{checkArrivalBounds, checkTimeout},
	}
	out := make([][]Finding, len(groups))
	var wg sync.WaitGroup
	for i, group := range groups {
		wg.Go(func() {
			ctx, cancel := context.WithTimeout(ctx, group.time)
			defer cancel()
			out[i] = group.check(ctx, o)
		})
	}
	wg.Wait()
	return slices.Concat(slices.Concat(out...), checkCertificates(o.Certificates), o.Settings)
}

// Worst returns the most severe state among the findings. It ignores the findings that count
// dead-lettered messages. Those messages aren't a configuration error, and a strict check must not
// block the deployment that fixes their cause.
func Worst(fs []Finding) State {
	order, worst := []State{OK, NotChecked, Warning, Failed}, 0
	for _, f := range fs {
		if !strings.HasPrefix(f.Check, deadLetterCheckPrefix) {
			worst = max(worst, slices.Index(order, f.State))
		}
	}
	return order[worst]
}

// maxClockSkew is the largest difference between the local clock and the lease store's clock that
// causes no warning. Leases don't depend on the local clock, but skewed log timestamps mislead
// operators.
const maxClockSkew = time.Second

// checkStarIntelLogin checks whether StarIntel can log in to the lease store.
func checkStarIntelLogin(login leaseclient.Login) Finding {
	const check = "lease store: login of StarIntel"
	const remedy = "configure Valkey with the ACL file deploy/valkey/users-starintel.acl, filling in the hash of StarIntel's password"
	switch login {
	case leaseclient.LoginPassword:
		return okFinding(check, `the user "default" has a password`)
	case leaseclient.LoginOpen:
		return newFinding(check, Warning,
			`the Valkey user "default" has no password, so anyone who can connect can change leases`, remedy)
	case leaseclient.LoginOff:
		return newFinding(check, Failed,
			`StarIntel is locked out: it can only log in as the Valkey user "default", and logins as that user are disabled`, remedy)
	default:
		return newFinding(check, Warning,
			`StarIntel may be locked out: the sidecar's Valkey user lacks permission to check whether the user `+
				`"default" can log in`, remedy)
	}
}

// checkStore checks the lease store's connectivity, clock, configuration and namespace, and looks
// for blocked locks.
func checkStore(ctx context.Context, o Options) []Finding {
	if o.Store == nil {
		return nil
	}
	x, err := o.Store.Examine(ctx)
	if err != nil {
		return []Finding{failedFinding("lease store: reach", "", explain(ctx, o.Servers.Store, err))}
	}
	out := []Finding{okFinding("lease store: reach", "%s", x.Server)}
	if off := x.Offset.Round(time.Millisecond); off.Abs() > maxClockSkew {
		out = append(out,
			newFinding("lease store: clock", Warning,
				fmt.Sprintf("Valkey's clock is %v ahead of this machine's (a negative value means behind)", off),
				"run NTP on both machines; leases use Valkey's clock, but log timestamps use this machine's"))
	} else {
		out = append(out, okFinding("lease store: clock", "differs from this machine's clock by %v", off))
	}
	if !o.UnderDev {
		out = append(out, checkStoreSetup(ctx, o, x)...)
	}
	if _, err := o.Store.Watchers(ctx); errors.Is(err, leaseclient.ErrUser) {
		out = append(out, newFinding("lease store: notices", Warning,
			"the sidecar's Valkey user cannot use pub/sub, so other sidecars are slow to notice released or revoked leases",
			"grant that user PUBLISH, SUBSCRIBE and the channels listed in "+usersFile(o)))
	}
	if err := o.Store.Ready(ctx); err != nil {
		return append(out, failedFinding("lease store: namespace "+o.Namespace, "", explain(ctx, o.Servers.Store, err)))
	}
	out = append(out, okFinding("lease store: namespace "+o.Namespace, "open, accepts writes"))
	if !o.UnderDev {
		out = append(out, checkFormat(ctx, o.Store))
	}
	out = append(out, checkLocks(ctx, o.Store)...)
	if o.StarIntelPrefix != "" {
		out = append(out, okFinding("lease store: StarIntel",
			"locks are shared with StarIntel under the key prefix %s", o.StarIntelPrefix))
	}
	return out
}

// starIntelACLHint is appended to any advice to install users.acl, because that file would lock
// StarIntel out of a shared Valkey server.
const starIntelACLHint = " (on StarIntel's server, use users-starintel.acl instead)"

// usersFile returns the path of the Valkey ACL file to recommend, which depends on whether the
// server is shared with StarIntel.
func usersFile(o Options) string {
	if o.StarIntelPrefix != "" {
		return "deploy/valkey/users-starintel.acl"
	}
	return "deploy/valkey/users.acl" + starIntelACLHint
}

// checkStoreSetup checks whether the lease store is set up for production.
func checkStoreSetup(ctx context.Context, o Options, x leaseclient.Examination) (out []Finding) {
	users := usersFile(o)
	if o.StarIntelPrefix != "" {
		out = append(out, checkStarIntelLogin(x.DefaultLogin))
	}
	switch x.Rights {
	case leaseclient.RightsAll:
		out = append(out, newFinding("lease store: rights", Warning,
			"the sidecar's Valkey user can run every command, so anyone with its password could erase the lease store",
			"create a restricted user for the sidecar, as in "+users))
	case leaseclient.RightsFew:
		out = append(out, okFinding("lease store: rights", "the sidecar's Valkey user has restricted permissions"))
	default:
		out = append(out, newFinding("lease store: rights", NotChecked,
			"could not determine whether the sidecar's Valkey user can erase the lease store",
			"unless your provider manages the users, create a restricted user for the sidecar, as in "+users))
	}
	out = append(out, checkRestart(x, o.StarIntelPrefix != ""), checkMemory(ctx, o.Store))
	return append(out, checkReplicas(x.Replicas)...)
}
