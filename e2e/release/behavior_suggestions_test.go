package release

import (
	"fmt"
	"net/http"
	"path/filepath"
	"slices"
	"syscall"
	"testing"

	"github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/fence/policy"
)

// sampleTable is the content of suggestions.yaml: the steps of each sample.
type sampleTable map[string][]string

const (
	// sampleRounds is how often a worker takes the steps of a sample.
	sampleRounds = 4
	// A worker sends its events by this route.
	eventExchange, eventKey = "amq.topic", "shipped"
)

// recordSuggestions notes what the suggested policy of each sample fences.
func (m policyBehavior) recordSuggestions(t *testing.T, build string) {
	t.Helper()
	for name, steps := range readYAML[sampleTable](t, meaningTables+"suggestions.yaml") {
		w := harness.NewWorldWithBuild(t, build)
		s := startWithLongTimeouts(w, "FENCERIDER_MODE=observe")
		k := &observedWorker{Worker: s.Worker(), sidecar: s}
		k.jobs = consume(k.Worker, w.Queue)
		for _, step := range slices.Repeat(append(steps, "next"), sampleRounds) {
			k.do(step)
		}

		socket := "FENCERIDER_CONTROL_SOCKET=" + filepath.Join(s.Dir, "s", "control.sock")
		text, err := w.Command([]string{socket}, "policy", "suggest", "--key", "order_id").Output()
		require.NoError(t, err, harness.Stderr(err))
		s.SignalAndWait(syscall.SIGKILL)
		p, err := policy.Parse(text, policy.ParseOptions{})
		require.NoError(t, err)

		job := policy.Delivery{Queue: w.Queue, RoutingKey: w.Queue, Body: k.job()}
		m.record(protection(p.ResolveAck(job)), "suggestions", name, "job")
		document := policy.DocumentWrite{Database: w.DB, ID: k.order(), Doc: []byte(`{}`)}
		m.record(protection(p.ResolveDocument(document)), "suggestions", name, "document")
		event := policy.Publish{Exchange: eventExchange, RoutingKey: eventKey, Body: k.event()}
		m.record(protection(p.ResolvePublish(event)), "suggestions", name, "event")
	}
}

// protection names a policy's decision in the words of the report of suggest.
func protection(d policy.Decision, err error) string {
	switch {
	case err != nil, d.Verdict == policy.Deny:
		return "refused"
	case d.Verdict == policy.Off, d.Verdict == policy.Pass:
		return "not fenced"
	case d.OnWrite:
		return "weakly fenced"
	}
	return "fenced"
}

// observedWorker takes the steps of a sample.
type observedWorker struct {
	*harness.Worker
	sidecar *harness.Sidecar
	jobs    <-chan amqp091.Delivery
	inHand  []amqp091.Delivery
	// number is that of the current order.
	number int
}

func (k *observedWorker) order() string { return fmt.Sprint("order-", k.number) }
func (k *observedWorker) job() []byte   { return fmt.Appendf(nil, `{"order_id": %q}`, k.order()) }
func (k *observedWorker) event() []byte { return fmt.Appendf(nil, `{"shipped": %q}`, k.order()) }

func (k *observedWorker) do(step string) {
	k.T.Helper()
	switch step {
	case "take":
		k.take(k.job())
	case "keyless":
		k.take([]byte(`{"report": "daily"}`))
	case "ack":
		require.NoError(k.T, k.inHand[0].Ack(false))
		k.inHand = k.inHand[1:]
		// The reply shows that the sidecar has seen the acknowledgement.
		_, err := k.Channel.QueueDeclarePassive(k.World.Queue, true, false, false, false, nil)
		require.NoError(k.T, err)
	case "write":
		stored, err := k.World.Do("http://"+k.sidecar.Couch, http.MethodGet, "/"+k.order(), "")
		require.NoError(k.T, err)
		if stored.Code == http.StatusNotFound {
			stored.Body = `{}`
		}
		k.put(stored.Body, http.StatusCreated)
	case "conflict":
		k.put(`{}`, http.StatusConflict)
	case "publish":
		require.True(k.T, send(k.Worker, eventExchange, eventKey, amqp091.Publishing{Body: k.event()}))
	case "next":
		k.number++
	default:
		k.T.Fatalf("unknown step %q", step)
	}
}

func (k *observedWorker) take(body []byte) {
	k.T.Helper()
	require.NoError(k.T, k.World.Channel.Publish("", k.World.Queue, false, false, amqp091.Publishing{Body: body}))
	k.inHand = append(k.inHand, harness.Receive(k.T, "the job", k.jobs))
}

func (k *observedWorker) put(body string, want int) {
	k.T.Helper()
	answer, err := k.sidecar.Put(k.order(), body)
	require.NoError(k.T, err)
	require.Equal(k.T, want, answer.Code, answer.Body)
}
