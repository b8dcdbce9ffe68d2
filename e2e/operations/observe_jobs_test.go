package operations

import (
	"encoding/json"
	"fmt"
	"net/http"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

// TestObserveModePredictsWhatIsEnforced runs one worker with right and wrong writes in both modes.
func TestObserveModePredictsWhatIsEnforced(t *testing.T) {
	t.Parallel()
	want := []string{
		"lease_lost other", "lock_mismatch taken", "policy_denied nameless", "lease_lost wrong", "lease_lost late", "lock_mismatch hand-1", "policy_denied hand-2", "lease_lost closed",
	}
	if refused, _ := mixedJobs(t, "enforce"); !slices.Equal(refused, want) {
		t.Errorf("enforce mode refuses %q, want %q", refused, want)
	}
	refused, s := mixedJobs(t, "observe")
	s.Stop()
	var foretold []string
	for line := range strings.Lines(s.Logs()) {
		var l struct {
			Msg, Code, Document string
			Key                 string `json:"routing_key"`
		}
		if json.Unmarshal([]byte(line), &l) == nil && strings.Contains(l.Msg, "would be refused") {
			foretold = append(foretold, l.Code+" "+l.Document+l.Key)
		}
	}
	if len(refused) > 0 || !slices.Equal(foretold, want) {
		t.Errorf("observe mode refuses %q and foretells %q, want %q", refused, foretold, want)
	}
}

// mixedJobs returns the code and the subject of each refusal that the worker gets.
func mixedJobs(t *testing.T, mode string) (refused []string, s *harness.Sidecar) {
	t.Helper()
	must := func(err error) {
		t.Helper()
		require.NoError(t, err)
	}
	w := harness.NewWorld(t)
	w.Policy = filepath.Join(t.TempDir(), "policy.yaml")
	harness.MustWrite(t, w.Policy, `version: 2
defaults: {tenant_id: tenant, program_id: program, actor_name: actor, target_namespace: ns}
couch: {rules: [{database: "*", documents: "hand-*", lease: in_hand}, {database: "*", identity: {target_id: "{doc.t}"}}]}
rabbit:
  rules: [{exchange: "", identity: {target_id: "{body.t}"}}]
  acks: [{queue: "*", identity: {target_id: "{body.t}"}, acquire: on_delivery}]`)
	w.Direct(http.MethodPut, "/taken", `{"t":"z"}`, http.StatusCreated)
	s = w.Start("guarded", "FENCERIDER_MODE="+mode, "FENCERIDER_TTL_DEFAULT=1m")
	s.WaitReady()
	consumer, publisher := s.Worker().Channel, s.Worker().Channel
	returns := publisher.NotifyReturn(make(chan amqp091.Return, 100))
	must(consumer.Qos(2, 0, false))
	jobs, err := consumer.Consume(w.Queue, "", false, false, false, false, nil)
	must(err)
	take := func(target string) amqp091.Delivery {
		// The target is behind the first frame.
		must(w.Channel.Publish("", w.Queue, false, false, amqp091.Publishing{Body: fmt.Appendf(nil, `{%200000s"t":%q}`, "", target)}))
		return harness.Receive(t, "a job", jobs)
	}
	write := func(id, target string) {
		stored, err := w.Do(w.CouchURLWithoutAuth(), http.MethodGet, "/"+id, "")
		must(err)
		path := id
		if rev, ok := stored.JSON()["_rev"].(string); ok {
			path += "?rev=" + rev
		}
		a, err := s.Put(path, fmt.Sprintf(`{"t":%q}`, target))
		if must(err); a.Code != http.StatusCreated {
			refused = append(refused, fmt.Sprint(a.JSON()["code"], " ", id))
		}
	}
	publish := func(key, target string) (await func()) {
		confirm, err := publisher.PublishWithDeferredConfirm("", key, false, false, amqp091.Publishing{Body: fmt.Appendf(nil, `{"t":%q}`, target)})
		must(err)
		return func() {
			if !confirm.Wait() {
				_, reason, _ := strings.Cut(harness.Receive(t, "a reason", returns).ReplyText, " - ")
				code, _, _ := strings.Cut(reason, ":")
				refused = append(refused, code+" "+key)
			}
		}
	}
	released := func() {
		leasetest.Eventually(t, "no lease is held", func() bool { return s.Metric("fencerider_leases_held") == 0 })
	}

	job := take("a")
	write("right", "a")
	write("hand-1", "")
	write("other", "b")
	write("taken", "a")
	write("nameless", "")
	publish("wrong", "b")()
	// These results are still on their way when the job is acknowledged on the other connection.
	var last func()
	for range 50 {
		last = publish("right", "a")
	}
	must(job.Ack(false))
	last()
	must(consumer.Qos(2, 0, false)) // answered behind the acknowledgement
	released()
	write("late", "a")
	take("b")
	write("hand-1", "")
	take("c")
	write("hand-2", "")
	must(consumer.Close())
	released()
	write("closed", "c")
	return refused, s
}

func TestObserverAdvisesAgainAfterARestartOfItsWorker(t *testing.T) {
	t.Parallel()
	w := harness.NewWorld(t)
	w.WithJobs()
	k := harness.StartJobConsumer(w, "plain", "FENCERIDER_MODE=observe")
	k.Receive("order-7", "ship", "interrupted")
	k.CloseChannel()

	code, text := harness.RunSocketCommand(k.Sidecar, "begin")
	require.Zero(t, code, text)
	k.Channel, k.Jobs = harness.StartConsumer(k.Sidecar, w.Queue+"-jobs", 1)
	require.NoError(t, harness.AwaitJob(w, k.Jobs).Ack(false))
	k.Receive("order-8", "ship", "healthy")
	k.MustPut("foreign", `{"target":"order-7"}`)

	harness.WaitForCommandOutput(k.Sidecar, "status", "acquire: on_write")
}
