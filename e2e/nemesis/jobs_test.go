package nemesis

import (
	"bytes"
	"cmp"
	"encoding/json"
	"fmt"
	"maps"
	"math/rand/v2"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/fence"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

const (
	// longestJob is FENCERIDER_JOB_TIMEOUT. The promises hold for shorter runs only, so the nemesis ends
	// every run well before.
	longestJob = 40 * time.Second
	// jobTTL leaves a sidecar on a busy machine enough time to renew.
	jobTTL = 4 * time.Second
)

// jobCampaign is one run of the nemesis with queue workers.
type jobCampaign struct {
	t *testing.T
	w *harness.World
	// dir has the workers' journal, and the files with which the nemesis prolongs a run.
	dir      string
	results  string
	replicas []*jobReplica
	// targets maps lock keys to targets.
	targets map[string]string
	// seq is the place in CouchDB's feed up to which the history has the documents.
	seq string
	h   jobHistory
}

// newJobCampaign starts the replicas of a build, with the recommended users.
func newJobCampaign(t *testing.T, build string) *jobCampaign {
	t.Helper()
	w := harness.NewWorldWithBuild(t, build)
	w.ApplyRecommendedSetup()
	c := &jobCampaign{t: t, w: w, dir: t.TempDir(), results: w.Queue + "-results", targets: map[string]string{}, seq: "0"}
	harness.MustWrite(t, filepath.Join(c.dir, "journal"), "")
	_, err := w.Channel.QueueDeclare(c.results, true, false, false, false, nil)
	require.NoError(t, err)
	t.Cleanup(func() {
		_, _ = w.Channel.QueueDelete(c.results, false, false, false)
		_ = w.Channel.ExchangeDelete(w.Queue, false, false)
	})
	c.replicas = []*jobReplica{
		{name: "threads", kind: "threads"},
		{name: "celery", kind: "celery"},
		{name: "celery-exec", kind: "celery", child: true},
		{name: "in-hand", kind: "serial", inHand: true},
	}
	for _, p := range c.replicas {
		c.start(p)
	}
	leasetest.Eventually(t, "every worker consumes", func() bool {
		q, err := w.Channel.QueueDeclarePassive(w.Queue, true, false, false, false, nil)
		return err == nil && q.Consumers >= len(c.replicas)
	})
	return c
}

// start configures and starts a replica.
func (c *jobCampaign) start(p *jobReplica) {
	documents, messages := `identity: {target_id: "{doc.target}"}`, `identity: {target_id: "{header.target_id}"}`
	if p.inHand {
		documents, messages = "lease: in_hand", "lease: in_hand"
	}
	policy := filepath.Join(c.dir, p.name+".yaml")
	harness.MustWrite(c.t, policy, fmt.Sprintf(`version: 2
defaults: {tenant_id: tenant, program_id: program, target_namespace: ns, actor_name: actor}
couch: {rules: [{database: %s, %s}]}
rabbit:
  rules: [{exchange: "", routing_key: %s, %s}]
  acks: [{queue: %s, identity: {target_id: "{header.target_id}"}, acquire: on_delivery}]
`, c.w.DB, documents, c.results, messages, c.w.Queue))
	if p.child {
		p.settings = harness.SidecarLogin.Settings()
	}
	var store, broker string
	p.c = c
	p.store, store = harness.Link(c.t, c.w.Valkey)
	p.broker, broker = harness.Link(c.t, c.w.AMQP)
	p.settings = append(p.settings,
		"FENCERIDER_VALKEY_URL="+store, "FENCERIDER_AMQP_URL="+broker, "FENCERIDER_POLICY_FILE="+policy,
		"FENCERIDER_TTL_DEFAULT="+jobTTL.String(), "FENCERIDER_ARRIVAL_BOUND=2s", "FENCERIDER_JOB_TIMEOUT="+longestJob.String(), "FENCERIDER_LEND_WAIT=1s",
		"FENCERIDER_DRAIN_TIMEOUT=2s", "FENCERIDER_LOG_LEVEL=warn",
		"WORKER_NAME="+p.name, "WORKER_FOLDER="+c.dir, "WORKER_QUEUE="+c.w.Queue, "WORKER_RESULTS="+c.results, "WORKER_DATABASE="+c.w.DB)
	if p.startSidecar(); !p.child {
		p.startWorker()
	}
}

// send sends jobs of a target, in the form of Celery's tasks.
func (c *jobCampaign) send(name string, count int) {
	c.targets[harness.Identity(c.t, name).LockKey()] = name
	for range count {
		job := fmt.Sprintf("%s/%d", name, len(c.h.sent))
		c.h.sent = append(c.h.sent, job)
		require.NoError(c.t, c.w.Channel.PublishWithContext(c.t.Context(), "", c.w.Queue, false, false, amqp091.Publishing{
			ContentType: "application/json", ContentEncoding: "utf-8", Body: fmt.Appendf(nil, `[[%q,%q],{},{}]`, name, job),
			Headers: amqp091.Table{"lang": "py", "task": "work", "id": job, "target_id": name},
		}))
	}
}

// sendToAll sends one job of a new target for each replica.
func (c *jobCampaign) sendToAll() {
	for range c.replicas {
		c.send(fmt.Sprint("t", len(c.targets)), 1)
	}
}

// collect adds to the history what is new in the journal, in the database and in the queue of results.
func (c *jobCampaign) collect() {
	check := func(err error) {
		require.NoError(c.t, err)
	}
	journal, err := os.ReadFile(filepath.Join(c.dir, "journal"))
	check(err)
	lines := bytes.Split(journal, []byte("\n"))
	for _, line := range lines[len(c.h.journal) : len(lines)-1] {
		e := jobEvent{seen: time.Now()}
		check(json.Unmarshal(line, &e))
		c.h.journal = append(c.h.journal, e)
	}
	var feed struct {
		Seq     json.RawMessage `json:"last_seq"`
		Results []struct {
			Doc struct {
				jobWrite
				Fence json.RawMessage
			}
		}
	}
	check(json.Unmarshal([]byte(c.w.Direct(http.MethodGet, "/_changes?include_docs=true&since="+c.seq, "", http.StatusOK).Body), &feed))
	c.seq = strings.Trim(string(feed.Seq), `"`)
	for _, row := range feed.Results {
		if w := row.Doc.jobWrite; w.Run != "" {
			stamp, err := fence.ParseDocument(row.Doc.Fence)
			check(err)
			w.lease, w.token = c.targets[stamp.LockKey], stamp.Token
			c.h.writes = append(c.h.writes, w)
		}
	}
	for _, d := range (&harness.World{T: c.t, Channel: c.w.Channel, Queue: c.results}).DrainQueue() {
		w := jobWrite{lease: c.targets[fmt.Sprint(d.Headers[fence.HeaderLockKey])], token: uint64(harness.Token(d))}
		check(json.Unmarshal(d.Body, &w))
		c.h.writes = append(c.h.writes, w)
	}
}

// within reports whether the history meets a condition in time.
func (c *jobCampaign) within(limit time.Duration, met func() bool) bool {
	for end := time.Now().Add(limit); ; sleep(200 * time.Millisecond) {
		if c.collect(); met() || time.Now().After(end) {
			return met()
		}
	}
}

func (c *jobCampaign) allDone() bool { return len(lostJobs(&c.h)) == 0 }

// runAlongsideBusyKey fills every worker's prefetch with jobs of a target that somebody else holds, and sends
// jobs of free targets behind them.
func (c *jobCampaign) runAlongsideBusyKey() {
	holder := c.w.StartWithLease(c.w.Build, "busy", "FENCERIDER_TTL_DEFAULT=30s")
	c.send("busy", 12)
	for range 3 {
		c.sendToAll()
	}
	c.within(30*time.Second, func() bool {
		c.h.blocked = slices.DeleteFunc(lostJobs(&c.h), func(job string) bool { return strings.HasPrefix(job, "busy/") })
		return len(c.h.blocked) == 0
	})
	holder.Stop()
	c.within(longestJob, c.allDone)
	c.h.calm = len(c.h.journal)
}

// startLongAttempt sends jobs until the replica runs one. That run goes on writing until finish is called.
func (c *jobCampaign) startLongAttempt(p *jobReplica) (long jobAttempt, finish func()) {
	from := len(c.h.journal)
	harness.MustWrite(c.t, filepath.Join(c.dir, p.name+".stall"), "")
	leasetest.EventuallyIn(c.t, 2*longestJob, p.name+" takes a job", func() bool {
		c.sendToAll()
		return c.within(2*time.Second, func() bool {
			return slices.ContainsFunc(c.h.journal[from:], func(e jobEvent) bool {
				long = e.jobAttempt
				return e.Event == "stalled"
			})
		})
	})
	return long, func() { _ = os.Remove(filepath.Join(c.dir, long.Run)) }
}

// interrupt does a fault to a replica in the middle of a run, until another replica has written for the
// run's target. Then all replicas are offered more jobs, while the old run goes on writing.
func (c *jobCampaign) interrupt(p *jobReplica, fault string) {
	old, finish := c.startLongAttempt(p)
	defer finish()
	began, from := time.Now(), len(c.h.writes)
	heal := jobFaults[fault](p, finish)
	c.send(old.Target, len(c.replicas))
	tookOver := c.within(longestJob/2, func() bool {
		return slices.ContainsFunc(c.h.writes[from:], func(w jobWrite) bool { return w.Target == old.Target && w.Replica != p.name })
	})
	c.t.Logf("%s: %s during %v, for %.1f s", began.Format(time.TimeOnly), fault, old, time.Since(began).Seconds())
	if !tookOver {
		c.t.Errorf("no replica has taken over from %v after %q", old, fault)
	}
	heal()
	// Celery connects again after two seconds.
	for range 3 {
		sleep(time.Second)
		c.send(old.Target, 2)
	}
	c.sendToAll()
	c.within(3*time.Second, c.allDone)
}

// TestNemesisOfJobs interrupts unchanged queue workers in the middle of their jobs.
// FENCERIDER_TEST_NEMESIS_RELEASE runs a release in place of the present version.
func TestNemesisOfJobs(t *testing.T) {
	t.Parallel()
	duration, err := time.ParseDuration(cmp.Or(os.Getenv("FENCERIDER_TEST_NEMESIS_TIME"), "0s"))
	require.NoError(t, err)
	r := rand.New(rand.NewPCG(leasetest.Seed(t), 0))
	c := newJobCampaign(t, cmp.Or(os.Getenv("FENCERIDER_TEST_NEMESIS_RELEASE"), "guarded"))
	end := time.Now().Add(duration)
	c.runAlongsideBusyKey()
	// Every run has these faults. A longer run goes on with random ones.
	for i, fault := range []string{"broker away", "sidecar killed", "rolling restart", "pause"} {
		c.interrupt(c.replicas[i], fault)
	}
	for faults := slices.Sorted(maps.Keys(jobFaults)); time.Now().Before(end); {
		c.interrupt(c.replicas[r.IntN(len(c.replicas))], faults[r.IntN(len(faults))])
	}
	// A worker whose old run may still write waits for the longest time of a job.
	c.within(longestJob+20*time.Second, c.allDone)
	for name, check := range jobCheckers {
		if found := check(&c.h); len(found) > 0 {
			t.Errorf("%s: %d violations:\n%s", name, len(found), strings.Join(found[:min(len(found), 10)], "\n"))
		}
	}
	if c.w.Build == "guarded" { // a release may have no journal
		c.checkRecords()
	}
	// The guarantees name one cause that a run has: the first message of a worker's own user, without an
	// answer. A fault interrupts one replica, and so at most one such message.
	aside := c.w.Quarantined()
	events := map[string]int{}
	for _, e := range c.h.journal {
		events[e.Event]++
	}
	if len(aside) > events["stalled"] || slices.ContainsFunc(aside, func(row map[string]any) bool { return row["kind"] != "publish" }) {
		t.Errorf("in quarantine: %v", aside)
	}
	if events["refused"] == 0 {
		t.Error("no old run has tried to write")
	}
	t.Logf("%d jobs, %d runs, %d faults, %d stored writes, %d refused documents", len(c.h.sent), events["began"], events["stalled"], len(c.h.writes), events["refused"])
}
