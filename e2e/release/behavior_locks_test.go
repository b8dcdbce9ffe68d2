package release

import (
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/fence/jobs"
)

// lockTable is the content of locks.yaml.
type lockTable struct {
	Policies map[string]string
	Jobs     map[string]message
}

// recordLocks notes the lock under which a worker gets each job. A policy that the build does not accept has no meaning.
func (m policyBehavior) recordLocks(t *testing.T, build string) {
	t.Helper()
	table := readYAML[lockTable](t, meaningTables+"locks.yaml")
	for policy, rules := range table.Policies {
		w := harness.NewWorldWithBuild(t, build)
		usePolicy(w, rules)
		if code, out := harness.ExitCode(w.Command(nil, "policy", "check", w.Policy)); code != 0 {
			require.NotEqual(t, harness.Current().Build, build, out)
			continue
		}
		s := startWithLongTimeouts(w)
		deliveries := consume(s.Worker(), w.Queue)

		for name, job := range table.Jobs {
			require.NoError(t, w.Channel.Publish("", w.Queue, false, false, job.publishing()))
			delivery := harness.Receive(t, "the job "+name, deliveries)
			lease, _ := delivery.Headers[jobs.HeaderJobLease].(string)
			m.record(lockOf(w, lease), "locks", policy, name)
			require.NoError(t, delivery.Ack(false))
		}
		s.SignalAndWait(syscall.SIGKILL)
	}
}

// lockOf returns the target of a lease in the store, and the end of its lock key, which covers the whole identity.
func lockOf(w *harness.World, lease string) string {
	if lease == "" {
		return "no lease"
	}
	const digits = 8
	id := w.Inspect(lease).Identity
	key := id.LockKey()
	return id.TargetID + " #" + key[len(key)-digits:]
}
