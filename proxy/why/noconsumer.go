package why

import (
	"slices"

	"github.com/starintel/fencerider/proxy/condition"
	"github.com/starintel/fencerider/proxy/roster"
)

// NoConsumerAdvice tells an operator what to do about a worker that has stopped consuming.
const NoConsumerAdvice = "A worker has no RabbitMQ consumer, so it receives no jobs. " +
	"It may have exited, or it may be stuck in a job and have lost its connection. " +
	"Restart the worker, unless it is still working on a job that it has already acknowledged. " +
	"To restart it automatically under `exec` or `follow`, set FENCERIDER_NO_CONSUMER_TIMEOUT: " +
	"docs/runbook.md#a-worker-has-no-consumer"

// noConsumerNotes returns [NoConsumerAdvice] if the worker of any sidecar in l has stopped
// consuming.
func noConsumerNotes(l roster.List) []string {
	if slices.ContainsFunc(l.Sidecars, func(s roster.Sidecar) bool { return s.AllConditions().Has(condition.NoConsumer) }) {
		return []string{NoConsumerAdvice}
	}
	return nil
}
