package jobs_test

import (
	"context"
	"fmt"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/fence"
	"github.com/starintel/fencerider/fence/acquire"
	"github.com/starintel/fencerider/fence/fencetest"
	"github.com/starintel/fencerider/fence/jobs"
	"github.com/starintel/fencerider/fence/policy"
	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/leaseclient/leasetest"
	"github.com/starintel/fencerider/leaseclient/valkeystore"
)

// replicas are sidecars with jobs of one target, on the real scripts in virtual time.
type replicas struct {
	t      *testing.T
	valkey *leasetest.Valkey
	clock  leasetest.Clock
	work   sync.WaitGroup
	// wait is how long one request for a lease waits.
	wait time.Duration

	mu     sync.Mutex
	starts []string
}

// replica is a table with a pool that does not renew its leases.
type replica struct {
	*replicas
	*valkeystore.Store
	name     string
	table    *jobs.Table
	link     *leasetest.Link
	acquirer *acquire.Acquirer
	reports  atomic.Int64
	passive  atomic.Bool
	// leaseRequests counts the calls to the pool's Acquire.
	leaseRequests atomic.Int64
	// failsReports has reports fail, while all other requests reach the store.
	failsReports atomic.Bool
	// orderDelay delays reports and queries of positions, so that a lease request can overtake them.
	orderDelay time.Duration
	// ends has the function that ends each lease.
	ends sync.Map
}

func withReplicas(t *testing.T, f func(all *replicas, a, b *replica)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		all := &replicas{t: t, valkey: leasetest.NewValkey(t), wait: time.Second}
		a := all.start("a")
		_, err := a.Init(t.Context(), valkeystore.InitOptions{Shards: 1})
		require.NoError(t, err, "init")
		f(all, a, all.start("b"))
	})
}

func (all *replicas) start(name string) *replica {
	r := &replica{replicas: all, name: name, link: all.valkey.Link(all.t)}
	var err error
	r.Store, err = valkeystore.Open(valkeystore.Options{URL: "valkey://valkey.invalid:1", Dial: r.link.Dial, Clock: &all.clock})
	require.NoError(all.t, err, "open the store")
	r.acquirer = acquire.New(acquire.Options{Store: r.Store, Clock: &all.clock, Deadline: time.Second})
	r.table = jobs.New(jobs.Options{
		Pool: pool{LeaseTable: &fencetest.Leases{}, r: r}, Order: r, Waiter: name, Clock: &all.clock, JobTimeout: 5 * time.Second,
	})
	all.t.Cleanup(func() {
		all.work.Wait()
		r.table.Close()
		r.Close()
	})
	return r
}

// ReportTurn counts the reports.
func (r *replica) ReportTurn(ctx context.Context, report leaseclient.TurnReport) ([]leaseclient.ReturnedJob, error) {
	r.reports.Add(1)
	if r.failsReports.Load() {
		return nil, &leaseclient.Error{Code: leaseclient.CodeUnavailable, Op: "report"}
	}
	time.Sleep(r.orderDelay) // virtual time: the store is slow to reply
	return r.Store.ReportTurn(ctx, report)
}

// Places queries the store after orderDelay.
func (r *replica) Places(ctx context.Context, id leaseclient.Identity) (leaseclient.Places, error) {
	time.Sleep(r.orderDelay) // virtual time: the store is slow to reply
	return r.Store.Places(ctx, id)
}

// pool implements [jobs.Pool].
type pool struct {
	fence.LeaseTable
	fencetest.PoolDefaults
	r *replica
}

func (p pool) Passive() bool              { return p.r.passive.Load() }
func (pool) EndsOnJobTimeout(string) bool { return true }

func (p pool) ReleaseOnTimeout(leaseID string) {
	if end, ok := p.r.ends.Load(leaseID); ok {
		end.(context.CancelFunc)() //nolint:forcetypeassert // Acquire stores nothing else
	}
}

func (p pool) Acquire(ctx context.Context, want fence.PoolRequest) (fence.Handle, error) {
	r := p.r
	r.leaseRequests.Add(1)
	owner := leaseclient.Owner{PrincipalID: "worker", ClientID: "client", CredentialID: "credential", InstanceID: r.name}
	a, err := r.acquirer.Acquire(ctx, acquire.Request{Wait: r.wait, OnBusy: want.OnBusy, AcquireRequest: leaseclient.AcquireRequest{
		Identity: want.Identity, Owner: owner, Turn: want.Position, ExecutionID: "execution", JobID: "job", TraceID: "trace",
	}})
	if err != nil {
		return nil, err
	}
	life, end := context.WithCancel(r.t.Context())
	r.ends.Store(a.Lease.LeaseID, end)
	r.work.Go(func() {
		<-life.Done()
		for r.t.Context().Err() == nil && r.release(a.Lease) != nil {
			time.Sleep(10 * time.Millisecond)
		}
	})
	return lease{life, end, a.Lease.Ref()}, nil
}

func (r *replica) release(l leaseclient.Lease) error {
	_, err := r.Release(r.t.Context(), leaseclient.ReleaseRequest{
		Call:     leaseclient.Call{RequestID: "release_" + l.LeaseID, Deadline: time.Now().Add(time.Second)},
		Identity: l.Identity, LeaseID: l.LeaseID, PrincipalID: l.PrincipalID, InstanceID: l.InstanceID, Token: l.Token,
	})
	return err
}

// delivery is a job with the digest of its message.
type delivery struct {
	jobs.Job
	r      *replica
	digest string
}

// gets delivers a message, a moment after the last one.
func (r *replica) gets(digest string, redelivered bool) delivery {
	time.Sleep(10 * time.Millisecond)
	return r.getsAtOnce(digest, redelivered)
}

func (r *replica) getsAtOnce(digest string, redelivered bool) delivery {
	decision := policy.Decision{Identity: fencetest.Ref("target", 0).Identity, OnePerKey: true}
	return delivery{r.table.Add(jobs.Request{Decision: decision, Digest: digest, Redelivered: redelivered}), r, digest}
}

// starts returns when the worker has the job.
func (d delivery) starts() delivery {
	for ctx := d.r.t.Context(); d.Await(ctx) != nil || !d.Deliver(); time.Sleep(100 * time.Millisecond) {
		if ctx.Err() != nil {
			return d
		}
	}
	d.r.mu.Lock()
	defer d.r.mu.Unlock()
	d.r.starts = append(d.r.starts, d.digest)
	return d
}

// runs does the job in the background, as soon as the job can start.
func (d delivery) runs() {
	d.r.work.Go(func() {
		d.starts()
		time.Sleep(20 * time.Millisecond)
		d.Complete()
	})
}

func (d delivery) requeue() {
	d.RecordRequeue()
	d.Abandon()
}

// wantOrder gives the jobs time, and checks the order of their starts.
func (all *replicas) wantOrder(want ...string) {
	all.t.Helper()
	time.Sleep(20 * time.Second)
	all.mu.Lock()
	defer all.mu.Unlock()
	if !slices.Equal(all.starts, want) {
		all.t.Errorf("the jobs have started in the order %v, want %v", all.starts, want)
	}
}

func TestJobsStartInTheOrderOfTheirDeliveriesAcrossReplicas(t *testing.T) {
	withReplicas(t, func(all *replicas, a, b *replica) {
		first, want := a.gets("0", false).starts(), []string{"0"}
		for n, r := range []*replica{b, b, a, all.start("c"), b, a, a} {
			want = append(want, fmt.Sprint(n+1))
			r.gets(want[n+1], false).runs()
		}
		first.Complete()
		all.wantOrder(want...)
	})
}

func TestJobOfAFullWorkerKeepsItsPosition(t *testing.T) {
	withReplicas(t, func(all *replicas, a, b *replica) {
		first := a.gets("1", false)
		time.Sleep(200 * time.Millisecond)
		b.gets("2", false).runs()
		time.Sleep(3 * leaseclient.TurnLifetime)
		first.runs()
		all.wantOrder("1", "2")
	})
}

func TestNobodyWaitsForTheJobOfAPassiveSidecar(t *testing.T) {
	withReplicas(t, func(all *replicas, a, b *replica) {
		a.gets("1", false)
		time.Sleep(time.Second)
		b.gets("2", false).runs()
		all.wantOrder()
		a.passive.Store(true)
		all.wantOrder("2")
	})
}

func TestJobThatGetsItsLeaseAtOnceCostsNoReport(t *testing.T) {
	withReplicas(t, func(all *replicas, a, _ *replica) {
		a.gets("1", false).runs()
		all.wantOrder("1")
		if n := a.reports.Load(); n != 0 {
			all.t.Errorf("%d reports for a job of a free target", n)
		}
	})
}

func TestPositionsOfASidecarAreBounded(t *testing.T) {
	withReplicas(t, func(all *replicas, a, _ *replica) {
		for n := range 400 {
			a.table.Add(jobs.Request{Decision: policy.Decision{Identity: fencetest.Ref(fmt.Sprint(n), 0).Identity}, Digest: "1"})
		}
		time.Sleep(900 * time.Millisecond)
		if n := a.reports.Load(); n != 256 {
			all.t.Errorf("%d reports for 400 waiting targets, want 256", n)
		}
	})
}

func TestRetryRunsBeforeALaterJobAtAnotherReplica(t *testing.T) {
	for name, outage := range map[string]func(r *replica, on bool){
		"the store is unreachable": func(r *replica, on bool) { r.link.SetDown(on) },
		"only its reports fail":    func(r *replica, on bool) { r.failsReports.Store(on) },
	} {
		t.Run(name, func(t *testing.T) {
			withReplicas(t, func(all *replicas, a, b *replica) {
				first := a.gets("1", false).starts()
				b.gets("2", false).runs()
				outage(a, true)
				first.ScheduleRetry()
				first.runs()
				time.Sleep(3 * time.Second) // virtual time
				outage(a, false)
				all.wantOrder("1", "1", "2")
			})
		})
	}
}

func TestJobsOfAnOutageKeepTheirOrder(t *testing.T) {
	withReplicas(t, func(all *replicas, a, b *replica) {
		a.gets("1", false).runs()
		b.gets("2", false).runs()
		all.wantOrder("1", "2")
		a.link.SetDown(true)
		b.link.SetDown(true)
		a.gets("3", false).runs()
		b.gets("4", false).runs()
		time.Sleep(10 * time.Second)
		b.link.SetDown(false)
		time.Sleep(500 * time.Millisecond)
		a.link.SetDown(false)
		all.wantOrder("1", "2", "3", "4")
	})
}

func TestRequeuedJobKeepsItsPosition(t *testing.T) {
	withReplicas(t, func(all *replicas, a, b *replica) {
		ran, waited := a.gets("1", false).starts(), a.gets("2", false)
		b.gets("3", false).runs()
		ran.requeue()
		waited.requeue()
		time.Sleep(time.Second)
		ran, waited = b.gets("1", true), b.gets("2", true)
		synctest.Wait()
		_, ranIsFresh := ran.Position()
		if _, fresh := waited.Position(); !fresh || ranIsFresh {
			all.t.Errorf("fresh is %v for the job that has waited, and %v for the job that has run", fresh, ranIsFresh)
		}
		waited.runs()
		ran.runs()
		all.wantOrder("1", "1", "2", "3")
	})
}

func TestRequeuedJobRetainsItsLeaseUntilItsPositionIsStored(t *testing.T) {
	withReplicas(t, func(all *replicas, a, b *replica) {
		first := a.gets("1", false)
		require.NoError(all.t, first.Await(all.t.Context()))
		b.gets("2", false).runs()

		a.failsReports.Store(true)
		first.requeue()
		time.Sleep(time.Second)
		a.failsReports.Store(false)
		time.Sleep(time.Second / 2)
		b.gets("1", true).runs()

		all.wantOrder("1", "2")
	})
}

func TestLaterJobInTheSameSidecarWaitsUntilARequeueMarkerIsStored(t *testing.T) {
	for name, leave := range map[string]func(delivery){
		"requeued": delivery.requeue,
		"deferred": func(d delivery) {
			d.DeferRequeue(jobs.DeferTimeouts{Contended: time.Minute, Idle: time.Minute})
			assert.NoError(d.r.t, d.Await(d.r.t.Context()))
			d.requeue()
		},
	} {
		t.Run(name, func(t *testing.T) {
			withReplicas(t, func(all *replicas, a, _ *replica) {
				a.orderDelay = 5 * time.Millisecond
				first := a.gets("1", false)
				a.gets("2", false).runs()
				synctest.Wait()

				leave(first)
				a.gets("1", true).runs()

				all.wantOrder("1", "2")
			})
		})
	}
}

func TestLaterJobDoesNotWaitForARequeueMarkerWhileTheLeaseIsRetained(t *testing.T) {
	withReplicas(t, func(all *replicas, a, _ *replica) {
		a.orderDelay = 5 * time.Millisecond
		first := a.gets("1", false).starts()
		a.gets("2", false).runs()
		synctest.Wait()
		require.EqualValues(all.t, 1, a.leaseRequests.Load(), "lease requests while the first job runs")

		// No virtual time passes here, so the marker can't reach the store.
		first.RecordRequeue()
		first.Complete()
		synctest.Wait()
		assert.EqualValues(all.t, 2, a.leaseRequests.Load(), "lease requests before the marker is stored")

		// The early request must not let the later job overtake the requeued job.
		a.gets("1", true).runs()
		all.wantOrder("1", "1", "2")
	})
}

func TestLateMarkerRestartsTheLeaseRequestWithItsPosition(t *testing.T) {
	withReplicas(t, func(all *replicas, a, b *replica) {
		all.wait = time.Minute
		first := a.gets("1", false).starts()
		a.gets("2", false).runs()
		b.gets("1", true).runs()
		synctest.Wait()
		first.requeue()
		all.wantOrder("1", "1", "2")
	})
}

func TestRequeuedJobInterruptsTheRequestOfALaterJob(t *testing.T) {
	withReplicas(t, func(all *replicas, a, b *replica) {
		all.wait = time.Minute
		first := a.gets("1", false).starts()
		a.gets("2", false).runs()
		b.gets("3", false).runs()
		first.requeue()
		b.gets("1", true).runs()
		all.wantOrder("1", "1", "2", "3")
	})
}

func TestRedeliveredJobWithoutAMarkerStaysAheadOfTheNextOne(t *testing.T) {
	withReplicas(t, func(all *replicas, a, b *replica) {
		a.gets("1", false).starts().Complete()
		a.gets("2", false).requeue()
		markerPending, noted := b.gets("1", true), b.gets("2", true)
		noted.runs()
		time.Sleep(time.Second)
		markerPending.runs()
		all.wantOrder("1", "1", "2")
	})
}

func TestBurstBeyondTheMarkersOfTheStoreKeepsItsPositions(t *testing.T) {
	withReplicas(t, func(all *replicas, a, b *replica) {
		const burst = 2*leaseclient.MaxTurns + 30
		var jobs []delivery
		for n := range burst {
			jobs = append(jobs, a.gets(strconv.Itoa(n), false))
		}
		later := b.gets("later", false)

		for _, d := range jobs {
			d.requeue()
		}
		time.Sleep(time.Second)
		for i, d := range jobs {
			jobs[i] = b.getsAtOnce(d.digest, true)
		}
		time.Sleep(time.Second)

		byPlace := func(x, y delivery) int {
			first, _ := x.Position()
			second, _ := y.Position()
			return first.Compare(second)
		}
		require.True(all.t, slices.IsSortedFunc(append(jobs, later), byPlace), "the burst is in order, and ahead of the later job")
	})
}

func TestJobThatRanOutOfTimeGetsMoreAtAnyReplica(t *testing.T) {
	withReplicas(t, func(all *replicas, a, b *replica) {
		for i, r := range []*replica{a, b} {
			j := r.gets("1", i > 0).starts()
			began := time.Now()
			<-j.Lost()
			if took, want := time.Since(began).Round(time.Second), []time.Duration{5, 15}[i]*time.Second; took != want {
				all.t.Errorf("run %d has had %v, want %v", i+1, took, want)
			}
			j.Complete()
		}
	})
}

func TestJobInTheBufferBehindOneThatTimesOutLeavesNoMarker(t *testing.T) {
	withReplicas(t, func(all *replicas, a, _ *replica) {
		other := fencetest.Ref("other", 0).Identity
		slow := a.gets("1", false).starts()
		buffered := delivery{a.table.Add(jobs.Request{Decision: policy.Decision{Identity: other, OnePerKey: true}, Digest: "2"}), a, "2"}.starts()

		<-slow.Lost()
		time.Sleep(time.Second)

		assert.Empty(all.t, a.table.ExceededTimeout(buffered.Ref()))
		slow.Complete()
		buffered.Complete()
		time.Sleep(time.Second)
		places, err := a.Places(all.t.Context(), other)
		require.NoError(all.t, err)
		assert.Empty(all.t, places.Returned, "later jobs wait for a job that is done")
	})
}
