// Command jobcalls is a load generator that makes the lease store calls that real jobs would make,
// and nothing else. It exists because two cores can't run enough real jobs to saturate Valkey. The
// benchmarks compile this file against both the current source and a past release.
//
// Each line of standard input is a number of jobs. The command runs that many jobs, and then prints
// "done".
package main

import (
	"bufio"
	"bytes"
	"context"
	"flag"
	"fmt"
	"net/url"
	"os"
	"strconv"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/starintel/fencerider/couch/client"
	"github.com/starintel/fencerider/couch/registry"
	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/leaseclient/valkeystore"
)

// callTimeout is the timeout for each lease store call. It is long because Valkey runs about 50 times
// slower under callgrind.
const callTimeout = time.Minute

var (
	valkeyURL = flag.String("valkey", "", "URL of the lease store")
	couchURL  = flag.String("couch", "", "URL of the registry's CouchDB")
	shards    = flag.Int("shards", 2, "shards of the namespace")
	parallel  = flag.Int("parallel", 1, "jobs that run at once")
	known     = flag.Int("targets", 0, "targets that the jobs use in turn; 0 gives each job a new one")
	idleLocks = flag.Int("idle-locks", 0, "idle locks that the namespace keeps; 0 is the default")
	replicas  = flag.Int("replicas", 0, "replicas that must be near the primary")
	withJob   = flag.Bool("with-job", false, "commit the acknowledgement, as retry_and_reply: with_job does")
)

func main() {
	flag.Parse()
	if err := run(context.Background()); err != nil {
		fmt.Fprintln(os.Stderr, "jobcalls:", err)
		os.Exit(1)
	}
}

// run creates a namespace, and then runs the batches of jobs requested on standard input.
func run(ctx context.Context) error {
	couch, err := url.Parse(*couchURL)
	if err != nil {
		return err
	}
	namespace := "fencerider" + leaseclient.NewID("")[:8]
	reg, err := registry.Open(registry.Options{Couch: client.New(couch, client.Options{}), Namespace: namespace})
	if err != nil {
		return err
	}
	store, err := valkeystore.Open(valkeystore.Options{
		URL: *valkeyURL, Namespace: namespace, Registry: reg, MaxIdleLocks: *idleLocks, MinReplicas: *replicas, CallTimeout: callTimeout,
	})
	if err != nil {
		return err
	}
	defer store.Close()
	if _, err := store.Init(ctx, valkeystore.InitOptions{Shards: *shards}); err != nil {
		return err
	}
	w := &worker{store: store, writer: leaseclient.NewID("writer"), owner: leaseclient.Owner{
		PrincipalID: "fencerider", ClientID: "fencerider", CredentialID: "fencerider", InstanceID: leaseclient.NewID("instance"),
	}}
	for in := bufio.NewScanner(os.Stdin); in.Scan(); {
		n, err := strconv.Atoi(in.Text())
		if err != nil {
			return err
		}
		if err := w.jobs(ctx, n); err != nil {
			return err
		}
		fmt.Println("done")
	}
	return nil
}

// worker makes the lease store calls that a single sidecar would make.
type worker struct {
	store    *valkeystore.Store
	owner    leaseclient.Owner
	writer   string
	attempts atomic.Int64
	// rounds is the number of jobs that each of the parallel consumers has run so far.
	rounds int
}

// jobs runs n jobs, split evenly among the parallel consumers. Each consumer uses its own keys, so
// no job waits for another.
func (w *worker) jobs(ctx context.Context, n int) error {
	group, ctx := errgroup.WithContext(ctx)
	first := w.rounds
	w.rounds += n / *parallel
	for consumer := range *parallel {
		group.Go(func() error {
			for round := first; round < w.rounds; round++ {
				target := round**parallel + consumer
				if *known > 0 {
					target %= *known
				}
				if err := w.job(ctx, "target-"+strconv.Itoa(target)); err != nil {
					return err
				}
			}
			return nil
		})
	}
	return group.Wait()
}

// kibibyte stands in for the commit payload of a 1 KiB document or message, including its headers.
var kibibyte = bytes.Repeat([]byte("x"), 1200)

// job acquires a lease, commits a document and a message, and releases the lease. The outcome of
// each commit is sent along with the next call, instead of in a call of its own.
func (w *worker) job(ctx context.Context, target string) error {
	id, err := leaseclient.Identity{TenantID: "tenant", ProgramID: "program", TargetNamespace: "ns", TargetID: target, ActorName: "actor"}.Normalize()
	if err != nil {
		return err
	}
	granted, err := w.store.Acquire(ctx, leaseclient.AcquireRequest{
		Call: newCall(), Identity: id, Owner: w.owner, Brief: true, Turn: &leaseclient.Turn{Waiter: w.writer, Since: time.Now()},
		ExecutionID: leaseclient.NewID("execution"), JobID: leaseclient.NewID("job"), TraceID: leaseclient.NewID("trace"),
	})
	if err != nil {
		return err
	}
	lease := granted.Lease
	commits := []leaseclient.Commit{
		{Kind: leaseclient.KindDocument, Target: "results/" + target, Effect: kibibyte},
		{Kind: leaseclient.KindPublish, Target: " results", Effect: kibibyte},
	}
	if *withJob {
		commits = append(commits, leaseclient.Commit{Kind: leaseclient.KindPublish, Target: "acknowledgement jobs", Effect: kibibyte[:32]})
	}
	var outcomes []leaseclient.Ending
	for _, c := range commits {
		c.ID, c.Once = leaseclient.NewID("commit"), true
		attempt := w.writer + ":" + strconv.FormatInt(w.attempts.Add(1), 36)
		begun, err := w.store.Begin(ctx, leaseclient.BeginRequest{
			Ref: lease.Ref(), Deadline: time.Now().Add(callTimeout), Commits: []leaseclient.Commit{c}, Writer: w.writer, Attempt: attempt, Endings: outcomes,
		})
		if err != nil {
			return err
		}
		outcomes = []leaseclient.Ending{{
			ID: c.ID, Outcome: leaseclient.OutcomeConfirmed, Attempt: attempt, Receipt: begun.Commits[0].Receipt, Forget: true,
		}}
	}
	_, err = w.store.Release(ctx, leaseclient.ReleaseRequest{
		Call: newCall(), Identity: id, LeaseID: lease.LeaseID, PrincipalID: lease.PrincipalID, InstanceID: lease.InstanceID, Token: lease.Token,
		Brief: &leaseclient.BriefRelease{AcquiredBy: lease.RequestID, IfIdle: true, Endings: outcomes},
	})
	return err
}

// newCall returns the request ID and deadline for a new lease store call.
func newCall() leaseclient.Call {
	return leaseclient.Call{RequestID: leaseclient.NewID("request"), Deadline: time.Now().Add(callTimeout)}
}
