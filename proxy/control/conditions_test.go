package control

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/starintel/fencerider/fence/jobs"
	"github.com/starintel/fencerider/proxy/roster"
)

func TestConditionsKeepTheStoredStates(t *testing.T) {
	couch, standby := Check{Name: "couchdb"}, Check{Name: CheckLease, State: "waiting"}
	queues := []roster.Queue{{Name: "jobs"}}
	for _, c := range []struct {
		status      Status
		state, text string
	}{
		{Status{}, "ready", "ready"},
		{Status{Checks: []Check{couch, {Name: CheckService, State: "shutting down"}}}, "shutting down", "shutting down"},
		{Status{Passive: true, Checks: []Check{standby, {Name: CheckService, State: "passive"}}}, "passive", "passive"},
		{Status{Mode: "observe", Checks: []Check{couch}}, "observing", "observing (not protected), not ready: couchdb"},
		{Status{Checks: []Check{couch, {Name: "rabbitmq"}, standby}}, "not ready: couchdb, rabbitmq", "not ready: couchdb, rabbitmq"},
		{Status{Checks: []Check{standby}}, "lease waiting", "not ready: lease waiting"},
		{Status{NoConsumerMS: 20_000, Queues: queues}, "no consumer", "no consumer"},
		{Status{NoConsumerMS: 19_000, Queues: queues}, "ready", "ready"},
		{Status{NoConsumerMS: 20_000}, "ready", "ready"},
		{Status{Stalls: []roster.Stall{{Queue: "jobs"}}}, "ready", "stalled"},
		{Status{Stalls: []roster.Stall{{Draining: true}}}, "ready", "ready, a queue is waiting for one key's backlog to drain"},
		{Status{Waiting: "for key secret", LostTotal: 2}, "ready", "ready, dropped results: 2, jobs or writes are waiting"},
		{Status{Jobs: []jobs.Status{{State: jobs.Lost}}}, "ready", "ready, a stale attempt may still be running"},
		{Status{Jobs: []jobs.Status{{State: jobs.Lost, Detail: jobs.DetailStaleStopping + ", soon"}}}, "ready", "ready"},
	} {
		all := c.status.Evaluate()

		assert.Equal(t, c.state, all.State())
		assert.Equal(t, c.text, all.Brief().Join(", "))
	}
}

// One job that is retried fails many times a minute.
func TestRecentFailuresAreCountedAsAttempts(t *testing.T) {
	assert.Contains(t, fmt.Sprintf("%#v", Status{FailingNow: 39}.Evaluate()), "39 attempts failed in the last minute")
}
