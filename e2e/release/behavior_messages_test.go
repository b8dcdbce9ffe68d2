package release

import (
	"net/http"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/leaseclient"
)

// messageTable is the content of messages.yaml.
type messageTable struct {
	Policies map[string]string
	Jobs     []struct {
		Job   message
		Sends map[string]message
	}
}

// attemptState is the state of a run when it sends its message.
type attemptState string

const (
	runGoesOn       attemptState = "running"
	runIsLost       attemptState = "lost"
	runWriteRefused attemptState = "write refused"
)

// recordMessages notes the fate of each message of a run.
func (m policyBehavior) recordMessages(t *testing.T, build string) {
	t.Helper()
	table := readYAML[messageTable](t, meaningTables+"messages.yaml")
	for policy, rules := range table.Policies {
		w := harness.NewWorldWithBuild(t, build)
		usePolicy(w, rules)
		s := startWithLongTimeouts(w)
		worker := s.Worker()

		for _, row := range table.Jobs {
			for name, sent := range row.Sends {
				for _, state := range []attemptState{runGoesOn, runIsLost, runWriteRefused} {
					m.record(outcomeOf(s, w.WorkerOn(worker.Conn), row.Job, state, sent), "messages", policy, name, string(state))
				}
			}
		}
		s.SignalAndWait(syscall.SIGKILL)
	}
}

// outcomeOf starts a run with its own queue and target, lets it send a message, and looks for that message at the broker.
func outcomeOf(s *harness.Sidecar, k *harness.Worker, job message, state attemptState, sent message) string {
	const exchange = "amq.direct"
	w, t, key := s.World, s.World.T, leaseclient.NewID("k")
	t.Helper()
	_, err := w.Channel.QueueDeclare(key, true, true, false, false, nil)
	require.NoError(t, err)
	require.NoError(t, w.Channel.QueueBind(key, key, exchange, false, nil))
	jobs := consume(k, key)
	defer func() { require.NoError(t, k.Channel.Close()) }()
	require.NoError(t, w.Channel.Publish(exchange, key, false, false, job.publishing("KEY", key, "OUT", w.Queue)))
	harness.Receive(t, "the job", jobs)

	if state != runGoesOn {
		revoke(s, key)
	}
	if state == runWriteRefused {
		answer, err := s.Put(key, `{}`)
		require.NoError(t, err)
		require.Equal(t, http.StatusForbidden, answer.Code)
	}

	to, routingKey := "", w.Queue
	if sent.OwnRoute {
		to, routingKey = exchange, key
		require.NoError(t, w.Channel.QueueBind(w.Queue, key, exchange, false, nil))
	}
	confirmed := send(k, to, routingKey, sent.publishing("KEY", key))

	switch arrived := w.DrainQueue(); {
	case len(arrived) > 0 && harness.Token(arrived[0]) > 0:
		return "fenced"
	case len(arrived) > 0:
		return "passed"
	case confirmed:
		return "withheld"
	}
	return "refused"
}

// revoke takes the lease of a target away, and waits until the sidecar knows.
func revoke(s *harness.Sidecar, key string) {
	t := s.World.T
	t.Helper()
	events, conn := s.DialEvents()
	defer func() { _ = conn.Close() }()
	harness.WaitForEvent(t, events, "snapshot")
	lease := s.World.InvalidateLease(harness.Identity(t, key), leaseclient.StateRevoked)
	for {
		if lost, _ := harness.WaitForEvent(t, events, "lease_lost")["lease"].(map[string]any); lost["lease_id"] == lease.LeaseID {
			return
		}
	}
}
