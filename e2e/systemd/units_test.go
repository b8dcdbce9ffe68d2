package systemd

import (
	"testing"

	"github.com/stretchr/testify/assert"
)

// TestUnitsUnderSystemd has all scenarios, so that they share one boot.
func TestUnitsUnderSystemd(t *testing.T) {
	m := boot(t)

	t.Run("an ending worker does not get the next lease", func(t *testing.T) {
		p := m.start(t, "worker@a", "a.env.example")
		p.ask("linger")

		p.signalSidecar("STOP")
		p.requireSuccessorWrites("successor")
		p.signalSidecar("CONT")
		p.awaitRestart()

		assert.Equal(t, "ECONNREFUSED", p.ask("store", key, "stale"))
		assert.Equal(t, "successor", p.Get(key)["value"])

		p.signalWorker("KILL")
		p.awaitNewWorker()
		assert.Equal(t, "201", p.ask("store", key, "next"))
	})

	t.Run("an ending queue worker stores only what needs no lease", func(t *testing.T) {
		p := m.start(t, "queue-worker@a", "queue-worker.env.example")

		checkQueueWorkerShutdown(t, p, func() { p.signalSidecar("KILL") })
	})

	t.Run("so does one whose sidecar exits to restart it", func(t *testing.T) {
		p := m.start(t, "worker@a", "a.env.example", "LEASE_TARGET_ID=", "POLICY_FILE=/etc/fencerider/policy.yaml")

		checkQueueWorkerShutdown(t, p, func() {
			p.signalSidecar("CONT")
			p.ask("connect") // the job comes again, and has to wait for its stale attempt
		})
	})

	t.Run("the setup's private files reach the units", func(t *testing.T) {
		p := m.startFromSetup(t)

		p.takeJob()

		assert.Contains(t, p.run("fencerider status --env-file /etc/fencerider/a.env"), key)
	})

	t.Run("SIGTERM restarts a queue worker, and a stop is no failure", func(t *testing.T) {
		p := m.start(t, "queue-worker@a", "queue-worker.env.example")

		p.signalWorker("TERM")
		p.awaitNewWorker()

		p.run("systemctl stop " + p.worker + " " + sidecar)
		assert.Equal(t, "inactive", p.show(p.worker, "ActiveState"))
		assert.Equal(t, "inactive", p.show(sidecar, "ActiveState"))
	})
}

// checkQueueWorkerShutdown restarts the sidecar of a worker that goes on with a stale attempt, and with other work.
func checkQueueWorkerShutdown(t *testing.T, p *pair, endSidecar func()) {
	p.ask("linger")
	p.takeJob()

	p.signalSidecar("STOP")
	p.requireSuccessorWrites("successor")
	endSidecar()
	p.awaitRestart()

	assert.Equal(t, "lease_lost", p.ask("store", key, "stale"))
	assert.Equal(t, "successor", p.Get(key)["value"])
	assert.Equal(t, "201", p.ask("store", "unfenced", "finished"))

	p.signalWorker("KILL")
	p.awaitNewWorker()
	p.takeJob()
	assert.Equal(t, "201", p.ask("store", key, "next"))
}
