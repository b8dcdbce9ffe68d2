package suggest

import (
	"path/filepath"
	"strings"
	"time"

	"github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"

	"github.com/starintel/fencerider/e2e/harness"
)

// novelty is the way in which a job differs from all observed ones.
type novelty string

const (
	newKind   novelty = "a new kind of job"
	byKeyword novelty = "a known kind, with its key in another place"
	overlong  novelty = "a job that outlasts the time limit"
	atRisk    novelty = "a job beside a neighbour"
)

const (
	// shortLimit stands for the ten minutes of a job's time limit.
	shortLimit = time.Second
	// overlongJob is the time that an overlong job takes.
	overlongJob = 2 * shortLimit
)

// addUnseen adds jobs that are not observed, for old and new targets. Each list fills one batch.
func (a *application) addUnseen() {
	a.unseen = []job{
		{Number: 70, Target: 3, Day: 2, Unseen: newKind},
		{Number: 71, Target: 42, Day: 2, Unseen: byKeyword},
		{Number: 72, Target: 45, Day: 2, Unseen: newKind},
		{Number: 73, Target: 6, Day: 2, Unseen: byKeyword},
	}
	a.long = []job{{Number: 80, Target: 60, Day: 2, Unseen: overlong}}
	for n := 1; a.batches() && n < batchSize; n++ {
		a.long = append(a.long, job{Number: 80 + n, Target: 60 + n*seenShards, Day: 2})
	}
}

// lacksKey reports whether a job has its target in a place that the user has not named.
func (a *application) lacksKey(j job) bool {
	return j.Unseen == newKind || j.Unseen == byKeyword && !a.celery
}

// keywordsOf returns the keyword arguments of a job.
func (a *application) keywordsOf(j job) object {
	if j.Unseen != newKind && j.Unseen != byKeyword {
		return object{}
	}
	_, target := a.key(j)
	return object{"order": target}
}

// withoutKey completes the message of a job that lacks its key, in an application without kinds.
func (a *application) withoutKey(j job, m amqp091.Publishing) amqp091.Publishing {
	m.Body = encode(object{"kwargs": encode(a.keywordsOf(j))})
	if j.Unseen == newKind {
		m.Type = "shop.refund"
	}
	return m
}

// withShortLimit returns the settings for a suggestion whose time limit is cut to [shortLimit].
func (s *site) withShortLimit(of suggestion) []string {
	file := filepath.Join(s.t.TempDir(), "short.yaml")
	shortened := strings.ReplaceAll(of.text, "yield_after: 10m", "yield_after: "+shortLimit.String())
	harness.MustWrite(s.t, file, shortened)
	settings := []string{"FENCERIDER_POLICY_FILE=" + file}
	if shortened == of.text {
		// Without that key, the default of this setting is the limit.
		settings = append(settings, "FENCERIDER_LEND_HOLD="+shortLimit.String())
	}
	return settings
}

// runLongJob runs a job for which nobody waits, and which outlasts the time limit.
func (s *site) runLongJob(of suggestion) {
	sidecar := s.startSidecar(s.withShortLimit(of)...)
	stop := s.startWorker(orders, 0, sidecar, s.queuesOf(nil))

	s.run(s.long...)

	stop()
	sidecar.Stop()
	assert.Zero(s.t, s.w.QueueDepth(s.named(s.queue(s.long[0]))), "the long job is back in its queue")
}
