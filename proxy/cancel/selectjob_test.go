package cancel

import (
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/proxy/roster"
	"github.com/starintel/fencerider/proxy/why"
)

func TestHealthyJobIsNotSuggestedInsteadOfAnother(t *testing.T) {
	const idLikeADigest = "5d1ba08a829be88b"
	for name, c := range map[string]struct {
		job     string
		restart bool
		want    string
	}{
		"a job that waits in a sidecar": {job: idLikeADigest, want: "still waiting to start. A job can't be cancelled before it starts"},
		"a job in RabbitMQ":             {job: "job-2", want: "A job can't be cancelled before it starts"},
		"the beginning of an id":        {job: "job-", want: "Pass the full ID"},
		"a repetition with the flag":    {job: "0123456789abcdef", restart: true, want: "can't be added afterward"},
	} {
		runWithFakeTime(t, name, func(t *testing.T, f *fixture) {
			f.startAttempt(false)
			f.waiting = []why.SidecarItem{{Job: roster.Job{MessageID: idLikeADigest}}}
			f.attempts = []why.Attempt{{Who: why.Who{Host: "vm", PID: 7}, Stale: true}}
			f.options.Job = c.job
			f.options.RestartWorker = c.restart

			_, err := f.Prepare(t.Context(), f.options)

			require.ErrorContains(t, err, c.want)
			assert.Equal(t, leaseclient.CodeNotFound, leaseclient.CodeOf(err))
			assert.NotContains(t, f.output(), "fencerider cancel")
			if c.restart {
				assert.Contains(t, f.output(), "restart the worker of vm (pid 7)")
			}
		})
	}
}

func TestSuggestionIncludesCommandForHungAttempt(t *testing.T) {
	var printed []string
	l := why.Lock{Identity: lock, Begun: []why.StartedJob{{Digest: "d1"}}, CancelAdvice: &why.Advice{Text: "or", Command: "with the flag"}}

	err := SuggestCommands(why.Answer{Locks: []why.Lock{l}}, func(line string) { printed = append(printed, line) })

	require.NoError(t, err)
	assert.Equal(t, []string{"  fencerider cancel order-7 --job d1 --reason stuck", "or", "  with the flag"}, printed[1:])
}

func TestJobThatMayPauseIsShownAndStillCountsAsNotFound(t *testing.T) {
	var printed []string
	l := why.Lock{Identity: lock, Begun: []why.StartedJob{{Digest: "d1", MayHaveEnded: true}}}

	err := SuggestCommands(why.Answer{Locks: []why.Lock{l}}, func(line string) { printed = append(printed, line) })

	assert.Equal(t, leaseclient.CodeNotFound, leaseclient.CodeOf(err))
	assert.Contains(t, printed, "  fencerider cancel order-7 --job d1 --reason stuck")
}

func TestRefusalNamesAFullReportThatLacksTheKey(t *testing.T) {
	answer := why.Answer{
		Locks: []why.Lock{{Identity: lock, Holder: &why.Holder{}}},
		Notes: []string{"A sidecar has more jobs and leases than its report holds. The youngest are missing."},
	}
	p := &Prepared{Canceller: &Canceller{}, options: Options{Job: "job-1"}}

	for _, err := range []error{SuggestCommands(answer, nil), p.noMatchError(answer)} {
		require.ErrorContains(t, err, "more jobs than fit in its status report (at most 500)")
		assert.NotContains(t, err.Error(), "per_target")
		assert.Equal(t, leaseclient.CodeNotFound, leaseclient.CodeOf(err))
	}
}
