package cancel

import (
	"context"
	"encoding/json"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"go.uber.org/zap"

	"github.com/starintel/fencerider/fence/fencetest"
	"github.com/starintel/fencerider/fence/jobs/cancellation"
	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/leaseclient/leasetest"
	"github.com/starintel/fencerider/leaseclient/valkeystore"
	"github.com/starintel/fencerider/proxy/apikey"
	"github.com/starintel/fencerider/proxy/audit"
	"github.com/starintel/fencerider/proxy/roster"
	"github.com/starintel/fencerider/proxy/why"
)

var lock = fencetest.Ref("order-7", 0).Identity

// fixture is an operator at the real scripts, in virtual time. The test plays the sidecars.
type fixture struct {
	*Canceller
	t        *testing.T
	store    *valkeystore.Store
	link     *leasetest.Link
	operator Operator
	options  Options

	mu       sync.Mutex
	reported []why.StartedJob
	attempts []why.Attempt
	waiting  []why.SidecarItem
	said     []string
	events   []audit.Event
	// auditErr is the error of the audit's sink.
	auditErr error
}

func runWithFakeTime(t *testing.T, name string, test func(t *testing.T, f *fixture)) {
	t.Helper()
	t.Run(name, func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			f := &fixture{t: t, options: Options{Key: "order-7", Job: "d1", Reason: "stuck", Wait: 20 * time.Second}}
			f.link = leasetest.NewValkey(t).Link(t)
			store, err := valkeystore.Open(valkeystore.Options{URL: "valkey://valkey.invalid:1", Dial: f.link.Dial, Clock: &leasetest.Clock{}, TrustHistory: true})
			require.NoError(t, err, "open the store")
			t.Cleanup(store.Close)
			_, err = store.Init(t.Context(), valkeystore.InitOptions{Shards: 1})
			require.NoError(t, err, "create the namespace")
			f.store = store
			f.operator = OperatorOf(&apikey.Key{ID: "key-1", PrincipalID: "ada", ClientID: "shell", Grant: Developer().Grant})
			f.Canceller = &Canceller{
				Store:        f.store,
				Audit:        audit.New(audit.Options{Logger: zap.NewNop(), Sinks: []audit.Sink{f}}),
				Authenticate: func(context.Context) (Operator, error) { return f.operator, nil },
				Explain:      f.explain,
				CheckQueue:   func(context.Context, string, string) error { return nil },
				Print:        func(line string) { f.locked(func() { f.said = append(f.said, line) }) },
			}
			defer f.Audit.Close()
			test(t, f)
		})
	})
}

func (f *fixture) locked(do func()) {
	f.mu.Lock()
	defer f.mu.Unlock()
	do()
}

func (f *fixture) explain(context.Context, why.Question) (a why.Answer, _ error) {
	f.locked(func() {
		a.Locks = []why.Lock{{Identity: lock, Begun: f.reported, Attempts: f.attempts, Waiting: f.waiting}}
	})
	return a, nil
}

func (*fixture) Name() string { return "test" }
func (*fixture) Close() error { return nil }

func (f *fixture) Write(lines [][]byte) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	for _, line := range lines {
		var e audit.Event
		if err := json.Unmarshal(line, &e); err != nil {
			return err
		}
		f.events = append(f.events, e)
	}
	return f.auditErr
}

func (f *fixture) audited() (events []audit.Event) {
	synctest.Wait()
	f.locked(func() { events = f.events })
	return events
}

func (f *fixture) output() (text string) {
	f.locked(func() { text = strings.Join(f.said, "\n") })
	return text
}

// startAttempt gives the job "d1" a lease, and reports its run.
func (f *fixture) startAttempt(repeats bool) leaseclient.Lease {
	f.t.Helper()
	a, err := f.store.Acquire(f.t.Context(), leaseclient.AcquireRequest{
		Call:     leaseclient.Call{RequestID: leaseclient.NewID("request"), Deadline: time.Now().Add(time.Second)},
		Identity: lock, ExecutionID: "e", JobID: "j", TraceID: "t",
		Owner: leaseclient.Owner{PrincipalID: "worker", ClientID: "client", CredentialID: "worker", InstanceID: "instance"},
	})
	require.NoError(f.t, err)
	f.reports(why.StartedJob{LeaseID: a.Lease.LeaseID, Token: a.Lease.Token, Repeats: repeats})
	return a.Lease
}

// startHungFirstAttempt is startAttempt for an operator who names that run.
func (f *fixture) startHungFirstAttempt() leaseclient.Lease {
	l := f.startAttempt(false)
	f.options.Token = l.Token
	return l
}

func (f *fixture) reportJobAwaitingRetry() { f.reports(why.StartedJob{Repeats: true}) }

func (f *fixture) reports(b why.StartedJob) {
	b.Digest = "d1"
	b.Queue = "jobs"
	b.Job = roster.Job{MessageID: "job-1"}
	f.locked(func() { f.reported = []why.StartedJob{b} })
}

func (f *fixture) endAttempt(l leaseclient.Lease) {
	f.t.Helper()
	call := leaseclient.Call{RequestID: leaseclient.NewID("request"), Deadline: time.Now().Add(time.Second)}
	_, err := f.store.Release(f.t.Context(), leaseclient.ReleaseRequest{
		Call: call, Identity: lock, LeaseID: l.LeaseID, Token: l.Token, PrincipalID: l.PrincipalID, InstanceID: l.InstanceID,
	})
	require.NoError(f.t, err)
}

func (f *fixture) isHeld(l leaseclient.Lease) bool {
	r, err := f.store.Inspect(f.t.Context(), leaseclient.InspectRequest{Identity: lock, Deadline: time.Now().Add(time.Second)})
	return err == nil && r.Lease.LeaseID == l.LeaseID && r.Lease.State == leaseclient.StateActive
}

// start runs the command for a second. The channel gets its result.
func (f *fixture) start(ctx context.Context) <-chan error {
	f.t.Helper()
	cancellation, err := f.Prepare(ctx, f.options)
	require.NoError(f.t, err)
	result := make(chan error, 1)
	go func() { result <- cancellation.Run(ctx) }()
	advanceTime(time.Second)
	return result
}

// request returns what a sidecar finds.
func (f *fixture) request() *cancellation.Request {
	f.t.Helper()
	advanceTime(10 * time.Millisecond)
	r, err := cancellation.Find(f.t.Context(), f.store, lock, "d1")
	require.NoError(f.t, err)
	return r
}

func (f *fixture) sidecarTakesRequest() *cancellation.Claim {
	f.t.Helper()
	r := f.request()
	require.NotNil(f.t, r, "the request")
	assignment := r.NewClaim()
	earlier, err := assignment.Take(f.t.Context())
	require.NoError(f.t, err)
	require.Equal(f.t, cancellation.Open, earlier)
	return assignment
}

func (f *fixture) sidecarRejects() {
	f.t.Helper()
	require.NoError(f.t, f.sidecarTakesRequest().Complete(f.t.Context()))
}

func advanceTime(d time.Duration) {
	time.Sleep(d) // virtual time
	synctest.Wait()
}
