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

// State is the verdict of a check.
type State string

// The states, from good to bad.
const (
	OK State = "ok"
	// NotChecked: the check could not be run. Do says how to run it.
	NotChecked State = "not checked"
	// Warning: the sidecar works, but most operators would change this.
	Warning State = "warning"
	// Failed: the sidecar will not work, or does not protect.
	Failed State = "failed"
)

// Finding is the result of one check.
type Finding struct {
	// Check is the name of the check, such as "couchdb: login".
	Check string `json:"check"`
	State State  `json:"state"`
	// Found describes the result, and Do is the remedy. Do is empty if the state is ok.
	Found string `json:"found,omitempty"`
	Do    string `json:"do,omitempty"`
	// Optional marks a warning about protection that a healthy deployment can do without.
	Optional bool `json:"optional,omitempty"`
}

// titleReplacer has the words that people read in place of some in the names of checks. Programs know checks by their names.
var titleReplacer = strings.NewReplacer("going round:", "bypassing the sidecar:", ": settlement", ": unfinished writes")

// Title returns the name of the check for people.
func (f Finding) Title() string { return titleReplacer.Replace(f.Check) }

// Lines returns the finding for people, with its remedy.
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

// okFinding and bad build findings.
func okFinding(check, format string, args ...any) Finding {
	return Finding{Check: check, State: OK, Found: fmt.Sprintf(format, args...)}
}

func newFinding(check string, s State, found, do string) Finding {
	return Finding{Check: check, State: s, Found: found, Do: do}
}

// Store has the methods of the lease store that the checks use.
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

// Servers explain the errors of each server.
type Servers struct{ Store, Registry, CouchDB, AMQP diagnose.Server }

// explain returns the problem behind an error. It gets its own time, because the error may be the end of the check's.
func explain(ctx context.Context, server diagnose.Server, err error) diagnose.Problem {
	return server.Explain(context.WithoutCancel(ctx), err)
}

// failedFinding returns the finding about a problem. lead goes in front of the cause.
func failedFinding(check, lead string, p diagnose.Problem) Finding {
	return newFinding(check, Failed, lead+p.Cause, p.Remedy)
}

// Options name the servers and files to check. A nil or empty field is skipped.
type Options struct {
	Servers   Servers
	Store     Store
	Namespace string
	// StarIntelPrefix is the prefix of StarIntel's keys, if the store shares its locks with StarIntel.
	StarIntelPrefix string
	// Registry is the server of the registry. Its URL is nil if the registry is off. TrustStore is set if the lease store is
	// then trusted never to lose data.
	Registry         client.Couch
	RegistryDatabase string
	TrustStore       bool
	// CouchDB and AMQP have the sidecar's own credentials.
	CouchDB client.Couch
	AMQP    *url.URL
	// Guard reads the guards of CouchDB.
	Guard *couch.Guard
	// AMQPHosts are the broker's nodes, "host:port"; empty means the host of the URL.
	AMQPHosts []string
	// AMQPTLS has the trusted CAs; nil means those of the system. Its VerifyConnection notes when the broker's certificate expires.
	AMQPTLS *tls.Config
	// CouchLogin and AMQPLogin are set if the sidecar logs in to that server for its workers.
	CouchLogin, AMQPLogin bool
	// WorkerCouchDB and WorkerAMQP address the servers directly, with a worker's credentials.
	WorkerCouchDB client.Couch
	WorkerAMQP    *url.URL
	// Management is RabbitMQ's management API.
	Management *url.URL
	// MaxConflictRequeues is how often sidecars return a message because its target is busy.
	MaxConflictRequeues int
	// Databases are the databases that the policy fences by name. Patterns is set if it also fences some by pattern.
	Databases []string
	Patterns  bool
	Policy    *policy.Policy
	// HasPolicy is set if there is a policy file.
	HasPolicy bool
	// Certificates has the sidecar's own certificates and those of its servers; nil for none.
	Certificates *certs.Watch
	// Status asks the sidecar at the control socket of the settings.
	Status func(ctx context.Context) (control.Status, error)
	// UnderDev is set beside `fencerider dev`. The checks that only production needs are left out.
	UnderDev bool
	// Settings are the caller's findings about the settings.
	Settings []Finding
}

// checkTimeout bounds each check, and listTimeout those that list all queues. A list of 10,000 takes RabbitMQ several seconds.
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
		{checkStore, checkTimeout}, {checkShards, checkTimeout}, {checkRegistry, checkTimeout}, {checkReservations, checkTimeout}, {checkCouchDB, checkTimeout}, {checkRabbitMQ, checkTimeout},
		{checkJobQueues, listTimeout}, {checkDeadLetters, listTimeout}, {checkStaleAttempts, checkTimeout}, {checkBypass, checkTimeout}, {checkPolicy, checkTimeout}, {checkLocalSidecar, checkTimeout},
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

// Worst is the worst state of some findings. Waiting dead letters are left out: they are no fault of the setup, and a strict check
// must let their remedy be deployed.
func Worst(fs []Finding) State {
	order, worst := []State{OK, NotChecked, Warning, Failed}, 0
	for _, f := range fs {
		if !strings.HasPrefix(f.Check, deadLetterCheckPrefix) {
			worst = max(worst, slices.Index(order, f.State))
		}
	}
	return order[worst]
}

// maxClockSkew is the clock difference from which the doctor warns. This machine's clock decides nothing, but people read its
// times in the log.
const maxClockSkew = time.Second

// checkStarIntelLogin checks whether StarIntel can log in to the lease store.
func checkStarIntelLogin(login leaseclient.Login) Finding {
	const check = "lease store: login of StarIntel"
	const remedy = "give the server the ACL file deploy/valkey/users-starintel.acl, with the hash of StarIntel's password"
	switch login {
	case leaseclient.LoginPassword:
		return okFinding(check, `the user "default" has a password`)
	case leaseclient.LoginOpen:
		return newFinding(check, Warning, `the user "default" needs no password, so everybody can change leases`, remedy)
	case leaseclient.LoginOff:
		return newFinding(check, Failed, `StarIntel is locked out: it can only log in as the user "default", and nobody can`, remedy)
	default:
		return newFinding(check, Warning, `StarIntel may be locked out: the store's user may not ask whether the user "default" can log in`, remedy)
	}
}

// checkStore checks the lease store.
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
			newFinding("lease store: clock", Warning, fmt.Sprintf("its clock is %v ahead of this machine's (behind where negative)", off),
				"run NTP on both machines; leases go by the store's clock, logs by this one's"))
	} else {
		out = append(out, okFinding("lease store: clock", "%v from this machine's", off))
	}
	if !o.UnderDev {
		out = append(out, checkStoreSetup(ctx, o, x)...)
	}
	if _, err := o.Store.Watchers(ctx); errors.Is(err, leaseclient.ErrUser) {
		out = append(out, newFinding("lease store: notices", Warning, "its user may not publish, so other sidecars learn late of a release or a revocation",
			"allow it PUBLISH, SUBSCRIBE and the channels of "+usersFile(o)))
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
		out = append(out, okFinding("lease store: StarIntel", "shares its locks with a StarIntel whose keys begin with %s", o.StarIntelPrefix))
	}
	return out
}

// starIntelACLHint follows the advice of users.acl, which would lock StarIntel out.
const starIntelACLHint = " (on StarIntel's server, use users-starintel.acl instead)"

// usersFile returns the ACL file that suits the settings.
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
		out = append(out, newFinding("lease store: rights", Warning, "its user may do everything, so a leaked password empties the store",
			"use a user of its own: "+users))
	case leaseclient.RightsFew:
		out = append(out, okFinding("lease store: rights", "a user of its own"))
	default:
		out = append(out, newFinding("lease store: rights", NotChecked, "its user may be able to empty the store",
			"unless a provider manages the users, use a user of its own: "+users))
	}
	out = append(out, checkRestart(x, o.StarIntelPrefix != ""), checkMemory(ctx, o.Store))
	return append(out, checkReplicas(x.Replicas)...)
}
