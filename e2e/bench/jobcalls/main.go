// Command jobcalls sends the lease store the calls of whole jobs, and does nothing else. Two cores cannot run enough
// real jobs to saturate a Valkey. The benchmarks compile this file against the present source and against a release.
//
// Each line of the input is a number of jobs. The command runs them, and then prints the line "done".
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

// patience is the deadline of a call. A server under callgrind is some fifty times slower than usual.
const patience = time.Minute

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

// run creates a namespace, and runs the jobs that the input asks for.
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
		URL: *valkeyURL, Namespace: namespace, Registry: reg, MaxIdleLocks: *idleLocks, MinReplicas: *replicas, CallTimeout: patience,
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

// worker makes the calls of one sidecar.
type worker struct {
	store    *valkeystore.Store
	owner    leaseclient.Owner
	writer   string
	attempts atomic.Int64
	// rounds counts the jobs that each of the parallel consumers has run.
	rounds int
}

// jobs runs n jobs. Each consumer has its own targets, so no job waits for another.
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

// kibibyte is the effect of a document or a message of 1 KiB, with its headers.
var kibibyte = bytes.Repeat([]byte("x"), 1200)

// job acquires a lease, commits a document and a message, and releases the lease. Each call takes the last ending along.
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
	var endings []leaseclient.Ending
	for _, c := range commits {
		c.ID, c.Once = leaseclient.NewID("commit"), true
		attempt := w.writer + ":" + strconv.FormatInt(w.attempts.Add(1), 36)
		begun, err := w.store.Begin(ctx, leaseclient.BeginRequest{
			Ref: lease.Ref(), Deadline: time.Now().Add(patience), Commits: []leaseclient.Commit{c}, Writer: w.writer, Attempt: attempt, Endings: endings,
		})
		if err != nil {
			return err
		}
		endings = []leaseclient.Ending{{
			ID: c.ID, Outcome: leaseclient.OutcomeConfirmed, Attempt: attempt, Receipt: begun.Commits[0].Receipt, Forget: true,
		}}
	}
	_, err = w.store.Release(ctx, leaseclient.ReleaseRequest{
		Call: newCall(), Identity: id, LeaseID: lease.LeaseID, PrincipalID: lease.PrincipalID, InstanceID: lease.InstanceID, Token: lease.Token,
		Brief: &leaseclient.BriefRelease{AcquiredBy: lease.RequestID, IfIdle: true, Endings: endings},
	})
	return err
}

// newCall names a new request.
func newCall() leaseclient.Call {
	return leaseclient.Call{RequestID: leaseclient.NewID("request"), Deadline: time.Now().Add(patience)}
}
