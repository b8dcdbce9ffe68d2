//go:build cluster

package nemesis

import (
	"context"
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"net/http"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
)

// jobJournal is the one document that all workers read and write back with a further line.
type jobJournal struct {
	Rev   string        `json:"_rev,omitempty"`
	Lines []journalLine `json:"lines"`
}

// journalLine is one write of a job under its fencing token.
type journalLine struct {
	Name  string `json:"name"`
	Token int64  `json:"token"`
}

// clusterWorker acquires the one target through its sidecar, writes, and releases the target.
type clusterWorker struct {
	w    *clusterWorld
	s    *harness.Sidecar
	amqp *clusterPublisher
	// lines and messages are the writes that were confirmed.
	lines    []journalLine
	messages []string
	// wrote is when the latest pair of a document and a message began that were both confirmed.
	wrote atomic.Int64
}

// heldJob is what a worker needs of its lease.
type heldJob struct {
	ID    string `json:"lease_id"`
	Token int64  `json:"fencing_token"`
}

// lease calls the lease API, and returns the lease of a successful answer.
func (k *clusterWorker) lease(ctx context.Context, operation, body string) (heldJob, bool) {
	r, err := http.NewRequestWithContext(ctx, http.MethodPost, "http://control/v1/leases/"+operation, strings.NewReader(body))
	if err != nil {
		return heldJob{}, false
	}
	res, err := k.s.ControlTransport().RoundTrip(r)
	if err != nil {
		return heldJob{}, false
	}
	defer res.Body.Close()
	var a struct{ Lease heldJob }
	err = json.NewDecoder(res.Body).Decode(&a)
	return a.Lease, err == nil && res.StatusCode/100 == 2
}

// work runs jobs until ctx ends. The pause after a job lets the others acquire the target.
func (k *clusterWorker) work(ctx context.Context) {
	defer k.amqp.close()
	for ctx.Err() == nil {
		pause := 150 * time.Millisecond
		if l, ok := k.lease(ctx, "acquire", `{"target_id":"target"}`); ok {
			for i := range 2 {
				k.write(ctx, journalLine{fmt.Sprint(l.ID, "/", i), l.Token}, i == 1)
			}
			k.lease(ctx, "release", `{"lease_id":"`+l.ID+`"}`)
			pause = time.Second
		}
		select {
		case <-time.After(pause):
		case <-ctx.Done():
		}
	}
}

// write adds a line to the journal and publishes it.
func (k *clusterWorker) write(ctx context.Context, line journalLine, idempotent bool) {
	began, path := time.Now(), k.s.Couch+"/"+k.w.DB+"/journal"
	var j jobJournal
	a := k.w.c.request(ctx, "worker", http.MethodGet, path, "")
	if a.Code != http.StatusOK && a.Code != http.StatusNotFound || json.Unmarshal([]byte(a.Body), &j) != nil {
		return
	}
	j.Lines = append(j.Lines, line)
	body, _ := json.Marshal(j)
	if k.w.c.request(ctx, "worker", http.MethodPut, path, string(body)).Code != http.StatusCreated {
		return
	}
	k.lines = append(k.lines, line)
	m := amqp091.Publishing{Body: []byte(line.Name)}
	if idempotent {
		m = harness.IdempotentMessage(line.Name)
	}
	if k.amqp.publish(ctx, m) {
		k.messages = append(k.messages, line.Name)
		k.wrote.Store(began.UnixNano())
	}
}

// nemesis has three workers compete for one target, each at a node of its own, while one node of each
// server fails in turn. The seed chooses order and nodes. Of two seeds in a row, one kills a server's
// node and the other one freezes it.
func (w *clusterWorld) nemesis(seed uint64) {
	ctx, stop := context.WithCancel(w.T.Context())
	var group sync.WaitGroup
	defer group.Wait()
	defer stop()
	var workers []*clusterWorker
	for i, login := range []string{"worker", "worker", "sidecar"} {
		s := w.Start("guarded", append(w.at(i), "FENCERIDER_COUCH_LOGIN="+login, "FENCERIDER_AMQP_LOGIN="+login)...)
		s.WaitReady()
		k := &clusterWorker{w: w, s: s, amqp: w.publisher(s.AMQP)}
		workers = append(workers, k)
		group.Go(func() { k.work(ctx) })
	}
	checkProgress := func() {
		since := time.Now().UnixNano()
		wrote := func(k *clusterWorker) bool { return k.wrote.Load() > since }
		w.progress(progressTime, "a holder writes", func() bool { return slices.ContainsFunc(workers, wrote) })
		w.progress(progressTime, "every worker has written", func() bool {
			return !slices.ContainsFunc(workers, func(k *clusterWorker) bool { return !wrote(k) })
		})
	}
	checkProgress()
	random := rand.New(rand.NewPCG(seed, 0))
	for _, i := range random.Perm(len(clusterServers)) {
		// The fault meets an accepted write on its way through the node.
		server, node, point := clusterServers[i], random.IntN(clusterSize), []string{"rabbit.before-send", "couch.before-send", "rabbit.after-begin"}[i]
		s := workers[node].s
		s.ArmFailpoint(point)
		s.WaitForFailpoint(point)
		w.fail(server, node, []syscall.Signal{syscall.SIGKILL, syscall.SIGSTOP}[(seed+uint64(i))%2], func() { s.ReleaseFailpoint(point) })
		checkProgress()
		w.c.heal(w.T)
		checkProgress()
	}
	stop()
	group.Wait()
	w.checkSafety(workers)
}

// checkSafety compares what the servers hold with what the workers were told.
func (w *clusterWorld) checkSafety(workers []*clusterWorker) {
	t, ms := w.T, w.fenced()
	var j jobJournal
	require.NoError(t, json.Unmarshal([]byte(w.Direct(http.MethodGet, "/journal?r=3", "", http.StatusOK).Body), &j))
	if !slices.IsSortedFunc(j.Lines, func(a, b journalLine) int { return int(a.Token - b.Token) }) {
		t.Errorf("a document of an earlier holder came after one of a later holder: %v", j.Lines)
	}
	confirmed := map[string]bool{}
	for _, k := range workers {
		for _, line := range k.lines {
			if !slices.Contains(j.Lines, line) {
				t.Errorf("the confirmed write %v is not in the document", line)
			}
		}
		for _, body := range k.messages {
			confirmed[body] = true
		}
	}
	for _, v := range audit(ms, confirmed) {
		t.Error(v)
	}
	if aside := w.Quarantined(); len(aside) > 0 {
		t.Errorf("in quarantine: %v", aside)
	}
	t.Logf("checked %d document writes and %d messages", len(j.Lines), len(ms))
}
