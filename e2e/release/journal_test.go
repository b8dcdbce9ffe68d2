package release

import (
	"fmt"
	"net"
	"net/http"
	"strings"
	"testing"

	"github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

func TestJournalBesideASidecarWithoutOne(t *testing.T) {
	t.Parallel()
	w := harness.NewWorldOf(t, harness.LastWithoutJournal)
	w.Settings = []string{"FENCERIDER_TTL_DEFAULT=30s", "FENCERIDER_ARRIVAL_BOUND=5s"}
	w.Recommend()
	w.WithJobs()
	old, present := w.Start(harness.LastWithoutJournal), w.Start("plain")
	for _, s := range []*harness.Sidecar{old, present} {
		s.Ready()
		w.QueueJobs("order-7")
		ch := s.Worker().Channel
		jobs, err := ch.Consume(w.Queue+"-jobs", "", false, false, false, false, nil)
		require.NoError(t, err)
		job := harness.Next(t, "the job", jobs)
		answer, err := s.Put("user", `{"target":"user-1"}`)
		require.NoError(t, err)
		require.Equal(t, http.StatusForbidden, answer.Code)
		require.NoError(t, job.Reject(false))
		require.NoError(t, ch.Close())
	}
	ask := func(build string, more []string, args ...string) string {
		cmd := w.Command(more, args...)
		cmd.Path = harness.Built(t, build)
		_, out := harness.ExitCode(cmd)
		return out
	}

	for _, build := range []string{harness.LastWithoutJournal, "plain"} {
		leasetest.Eventually(t, "both lost results are reported", func() bool { return strings.Count(ask(build, nil, "sidecars"), "has lost results") == 2 })
		leasetest.Eventually(t, "the journal has its row", func() bool { return strings.Contains(ask("plain", nil, "failures"), "user-1") })
		assert.Equal(t, 2, strings.Count(ask(build, nil, "why", "user-1"), w.Queue+"-jobs"), "%s shows each result once", build)
	}
	failures := ask("plain", nil, "failures")
	assert.Equal(t, 1, strings.Count(failures, w.Queue+"-jobs"))
	assert.Contains(t, failures, "1 sidecar records no failed runs")
	assert.Contains(t, ask("plain", []string{"FENCERIDER_SOCKET_DIR=" + old.Dir + "/s"}, "failures"), "user-1", "beside the old sidecar")
	assert.Contains(t, ask(harness.LastWithoutJournal, []string{"FENCERIDER_SOCKET_DIR=" + present.Dir + "/s"}, "why", "order-7"), "lost results")

	w.QueueJobs("order-7")
	w.JobWorker(old.Couch, old.AMQP, 1).Work(1)
	assert.EqualValues(t, 3, w.Stamp("order-7"))
}

func TestRowsWithAndWithoutErrorsAreReadByBothVersions(t *testing.T) {
	t.Parallel()
	w := harness.NewWorldOf(t, harness.LastWithoutErrors)
	w.Settings = []string{"FENCERIDER_TTL_DEFAULT=30s", "FENCERIDER_ARRIVAL_BOUND=5s"}
	w.Recommend()
	w.WithJobs()
	sidecars := map[string]*harness.Sidecar{"old": w.Start(harness.LastWithoutErrors), "present": w.Start("plain")}
	failsAt := func(version, key string) {
		s := sidecars[version]
		s.Ready()
		job := amqp091.Publishing{Headers: amqp091.Table{"target": key}, MessageId: "id-" + key}
		require.NoError(t, w.Channel.Publish("", w.Queue+"-jobs", false, false, job))
		ch := s.Worker().Channel
		defer ch.Close()
		jobs, err := ch.Consume(w.Queue+"-jobs", "", false, false, false, false, nil)
		require.NoError(t, err)
		delivery := harness.Next(t, "the job", jobs)
		events, err := net.Dial("unix", s.Dir+"/s/events.sock")
		require.NoError(t, err)
		defer events.Close()
		fmt.Fprintf(events, `{"failed":{"lease_id":%q,"type":"KeyError","message":"of %s"}}`+"\n", delivery.Headers["x-fencerider-job-lease"], key)
		require.NoError(t, delivery.Reject(false))
	}

	failsAt("old", "earlier")
	failsAt("present", "later")
	failsAt("old", "both")
	failsAt("present", "both")

	for version, s := range sidecars {
		leasetest.Eventually(t, "the "+version+" sidecar lists the rows of both", func() bool {
			cmd := w.Command([]string{"FENCERIDER_SOCKET_DIR=" + s.Dir + "/s"}, "failures")
			cmd.Path = s.Cmd.Path
			_, out := harness.ExitCode(cmd)
			hasRows := strings.Contains(out, "id-earlier") && strings.Contains(out, "id-later") && strings.Contains(out, "2 times")
			return hasRows && strings.Contains(out, "KeyError: of later") == (version == "present")
		})
	}
}
