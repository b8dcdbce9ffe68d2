package clients

import (
	"encoding/json"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

// actor is a replica of an external actor under `fencerider exec`.
type actor struct {
	*harness.Sidecar
	out *harness.Output
	in  io.WriteCloser
}

// pid returns the process id of the actor itself.
func (a *actor) pid() int {
	a.World.T.Helper()
	// The actor can print the word and the number in separate writes.
	up := regexp.MustCompile(`up (\d+)\n`)
	leasetest.Eventually(a.World.T, "the actor prints its process id", func() bool { return up.MatchString(a.out.String()) })
	n, err := strconv.Atoi(up.FindStringSubmatch(a.out.String())[1])
	require.NoError(a.World.T, err)
	return n
}

// signalBoth sends a signal to the actor and its sidecar.
func (a *actor) signalBoth(sig syscall.Signal) {
	_ = syscall.Kill(a.pid(), sig)
	a.Signal(sig)
}

// TestActorsOfStarIntel replays the messages of StarIntel and of two replicas of an actor, with each
// shipped policy: start, targets of both schemas, results, a capture, update, events and malformed targets.
// One replica is paused in the middle of a target, and the other one gets that target.
func TestActorsOfStarIntel(t *testing.T) {
	t.Parallel()
	leasetest.RequireTool(t, harness.Python, "-c", "import pika")
	for _, policy := range []string{"starintel", "starintel-one-lock"} {
		t.Run(policy, func(t *testing.T) { replayActors(t, "deploy/policies/"+policy+".yaml") })
	}
	t.Run("suggested", func(t *testing.T) { replayActors(t, "") })
}

// replayActors is [TestActorsOfStarIntel] with one policy. Without a file, the policy is suggested from other targets.
func replayActors(t *testing.T, policy string) {
	t.Helper()
	w := harness.NewWorld(t)
	documents, events, targets := w.Queue+"-documents", w.Queue+"-events", "bbp."+w.Queue
	for _, exchange := range []string{documents, events} {
		require.NoError(t, w.Channel.ExchangeDeclare(exchange, "topic", true, false, false, false, nil))
		t.Cleanup(func() { _ = w.Channel.ExchangeDelete(exchange, false, false) })
	}
	_, err := w.Channel.QueueDeclare(targets, true, false, false, false, nil)
	require.NoError(t, err)
	t.Cleanup(func() { _, _ = w.Channel.QueueDelete(targets, false, false, false) })
	for _, b := range [][3]string{
		{targets, "documents.target.dispatch.bbp", documents}, {targets, "documents.new.domain", documents},
		{w.Queue, "documents.ingest.#", documents}, {w.Queue, "documents.updated.#", documents}, {w.Queue, "event.#", events},
	} {
		require.NoError(t, w.Channel.QueueBind(b[0], b[1], b[2], false, nil))
	}
	begin := func(mode string) *actor {
		a := &actor{out: &harness.Output{}}
		a.Sidecar = w.Prepare("guarded", a.out, []string{"exec", "--", harness.Python, "e2e/testdata/amqp/starintel_actor.py"},
			"FENCERIDER_MODE="+mode, "FENCERIDER_JOB_TIMEOUT=1h", "ACTOR_DOCUMENTS="+documents, "ACTOR_EVENTS="+events, "ACTOR_QUEUE="+targets, "PYTHONDONTWRITEBYTECODE=1")
		var err error
		a.in, err = a.Cmd.StdinPipe()
		require.NoError(t, err)
		a.Launch()
		return a
	}
	var a, b *actor
	dispatch := func(key, body string) {
		t.Helper()
		require.NoError(t, w.Channel.PublishWithContext(t.Context(), documents, key, true, false, amqp091.Publishing{Body: []byte(body), DeliveryMode: amqp091.Persistent}))
	}
	key := func(name string, long bool) {
		t.Helper()
		dispatch("documents.target.dispatch.bbp", fmt.Sprintf(`{"_id":%q,"dtype":"target","data":{"actor":"nmap","target":"example.org","long":%t},"extensions":{"target_lease_id":"none"}}`, name, long))
	}
	said := func(text string) *actor {
		t.Helper()
		var who *actor
		leasetest.Eventually(t, "an actor says "+text, func() bool {
			for _, x := range []*actor{a, b} {
				if strings.Contains(x.out.String(), text+"\n") {
					who = x
				}
			}
			return who != nil
		})
		return who
	}
	everyKind := func(suffix string) {
		dispatch("documents.target.dispatch.bbp", `{"id":"flat`+suffix+`","schemaVersion":"0.10.1","dtype":"target","actor":"nmap","capture":true}`)
		said("done flat" + suffix)
		key("target: one/1"+suffix, false)
		said("done target: one/1" + suffix)
		dispatch("documents.new.domain", `{"_id":"domain:example.org`+suffix+`","dtype":"domain"}`)
		said("done domain:example.org" + suffix)
		dispatch("documents.target.dispatch.bbp", `{"dtype":`)
		said("malformed")
	}
	if policy == "" {
		a = begin("observe")
		b = a
		everyKind("-secret")
		useSuggestion(t, a.Sidecar)
		w.DrainQueue()
	} else {
		shipped, err := os.ReadFile(policy)
		require.NoError(t, err)
		w.Policy = filepath.Join(t.TempDir(), "policy.yaml")
		harness.MustWrite(t, w.Policy, strings.NewReplacer("exchange: documents", "exchange: "+documents, "exchange: events", "exchange: "+events).Replace(string(shipped)))
	}
	a, b = begin("enforce"), begin("enforce")
	a.pid()
	b.pid()
	everyKind("")

	key("long", true)
	paused := said("half long")
	other := b
	if paused == b {
		other = a
	}
	// With an open commit, the successor would wait until the broker has dropped the paused connection.
	leasetest.Eventually(t, "the first result has left the commit log", func() bool { return !w.HasUnsettledCommits() })
	paused.signalBoth(syscall.SIGSTOP)
	key("long", false)
	other.WaitForOutput(other.out, "done long")
	paused.signalBoth(syscall.SIGCONT)
	_, err = paused.in.Write([]byte("\n"))
	require.NoError(t, err)
	paused.WaitForOutput(paused.out, "refused long")

	free, tokens := 0, map[string][]int64{}
	for _, m := range w.DrainQueue() {
		var doc struct {
			Extensions struct {
				Server struct {
					Parent string `json:"parent_id"`
				} `json:"star_server"`
			} `json:"extensions"`
		}
		require.NoError(t, json.Unmarshal(m.Body, &doc))
		if parent := doc.Extensions.Server.Parent; parent != "" {
			tokens[parent] = append(tokens[parent], harness.Token(m))
		} else if m.Type == "web-capture" {
			tokens["flat"] = append(tokens["flat"], harness.Token(m))
		} else if free++; harness.Token(m) != 0 {
			t.Errorf("%s %s needed a lease", m.RoutingKey, m.Body)
		}
	}
	if free != 3 {
		t.Errorf("%d manifests and events, want 3", free)
	}
	flat := "[1 1 1]"
	if policy == "" {
		// The capture names no target. With the actor's prefetch of 5, the lease in hand could refuse it.
		flat = "[1 0 1]"
	}
	if fmt.Sprint(tokens["flat"]) != flat || len(tokens["target: one/1"]) != 2 || len(tokens["domain:example.org"]) != 1 {
		t.Errorf("results: %v", tokens)
	}
	// The queue has the results that the first replica sent before its pause, then all results of
	// the second one, and no late ones.
	if got := fmt.Sprint(tokens["long"][:min(3, len(tokens["long"]))]); got != "[1 2 2]" {
		t.Errorf("results of the target that changed hands: %v", tokens["long"])
	}
	for _, n := range tokens["long"][min(3, len(tokens["long"])):] {
		if n <= 2 {
			t.Errorf("something stale arrived: %v", tokens["long"])
		}
	}
}
