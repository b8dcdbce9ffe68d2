package why

import (
	"slices"
	"strings"
	"time"

	"github.com/starintel/fencerider/fence/jobs"
	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/proxy/display"
	"github.com/starintel/fencerider/proxy/journal"
)

const (
	// oftenRequeued is the number of requeues from which a job counts as being in a loop.
	oftenRequeued = 3
	// quietAfter is the time after which a requeued job is normally back, and the failure journal
	// has the outcome of a lease.
	quietAfter = 3 * time.Second
)

// isQuiet reports whether the lock has been idle for quietAfter.
func (l Lock) isQuiet() bool {
	return l.isIdle() && len(l.Last) > 0 && l.SinceLastMS >= quietAfter.Milliseconds()
}

// wasLeasedSinceFailures reports whether the lock has failures, and is quiet after a later lease that
// ended normally.
func (l Lock) wasLeasedSinceFailures() bool {
	if !l.isQuiet() || len(l.Failed)+len(l.LostResults) == 0 {
		return false
	}
	last := l.Last[0]
	isLater := func(r journal.Row) bool { return r.At > last.AcquiredAt }
	isLaterResult := func(p SidecarItem) bool { return p.AgeMS < l.SinceLastMS+last.HeldMS }
	return last.State == leaseclient.StateReleased && !last.Other && last.Run == nil && last.Reason == "" &&
		!slices.ContainsFunc(l.Failed, isLater) && !slices.ContainsFunc(l.LostResults, isLaterResult)
}

// recoveryText describes a lock for which wasLeasedSinceFailures is true.
func (l Lock) recoveryText() string {
	text := "The key has been leased since its last failure, and no failure was recorded for its latest lease, which ended at " +
		l.Last[0].EndedAt.String() + "."
	if len(l.Failed) > 0 && l.Failed[0].Outcome == jobs.Retried {
		text += " If that was the retry, it either succeeded or was revoked: Celery discards a revoked task without a failure."
	}
	return text
}

// adviseRetry returns advice if the lock is idle after a lease in which the worker published a retry
// message. While that message waits for its countdown, no sidecar lists it under the key.
func adviseRetry(l Lock) []Advice {
	if !l.isIdle() || len(l.Last) == 0 || l.Last[0].Run == nil || l.Last[0].Run.Outcome != jobs.Retried {
		return nil
	}
	r := l.Last[0].Run
	id := "ID"
	if r.MessageID != "" && !strings.HasSuffix(r.MessageID, journal.Ellipsis) {
		id = display.ShellWord(r.MessageID)
	}
	return []Advice{{
		"The worker has published a retry of the job from " + r.Label.String() + ", which runs when its countdown ends. " +
			"`fencerider cancel` can't stop it until then. To discard a Celery task permanently, without dead-lettering it, " +
			"run this in the worker's environment (docs/celery.md):",
		"celery -A APP control revoke " + id,
	}}
}

// loopingRow returns the newest failure journal row of the job with the given digest, if that row
// shows the job in a loop. A deploy can close a healthy job's channel several times.
func (l Lock) loopingRow(digest string) (journal.Row, bool) {
	i := slices.IndexFunc(l.Failed, func(r journal.Row) bool { return r.Digest == digest })
	if i < 0 {
		return journal.Row{}, false
	}
	r := l.Failed[i]
	return r, r.Outcome == jobs.Requeued && r.Times >= oftenRequeued && (r.Cause != jobs.ChannelClosed || r.IsOftenInterrupted())
}

// adviseVanished returns advice for a job that was in a loop and hasn't come back. RabbitMQ tells no
// client when a job reaches the delivery limit.
func adviseVanished(l Lock) []Advice {
	for _, b := range l.Begun {
		if r, found := l.loopingRow(b.Digest); found && l.isQuiet() {
			return []Advice{{
				"No sidecar reports " + b.String() + " any longer. It has succeeded, is waiting for a worker, " +
					"or was removed at its queue's delivery limit. To see whether it was dead-lettered, run:",
				deadLettersCommand("list", []journal.Row{r}),
			}}
		}
	}
	return nil
}
