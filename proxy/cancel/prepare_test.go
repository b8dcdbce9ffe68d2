package cancel

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/proxy/apikey"
	"github.com/starintel/fencerider/proxy/roster"
	"github.com/starintel/fencerider/proxy/why"
)

func TestOptionsSelectOnlyJobThatOperatorSaw(t *testing.T) {
	first := why.StartedJob{Digest: "d1", Job: roster.Job{MessageID: "job-1"}, LeaseID: "lease", Token: 5}
	further := first
	further.Repeats = true
	for name, c := range map[string]struct {
		job     why.StartedJob
		options Options
		want    bool
	}{
		"a first run by its token":        {first, Options{Job: "d1", Token: 5}, true},
		"a first run by its id":           {first, Options{Job: "job-1"}, true},
		"a first run with another token":  {first, Options{Job: "d1", Token: 4}, false},
		"a first run by its digest alone": {first, Options{Job: "d1"}, false},
		"an id with another token":        {first, Options{Job: "job-1", Token: 4}, false},
		"a further run with an old token": {further, Options{Job: "d1", Token: 4}, true},
		"another message":                 {further, Options{Job: "d2", Token: 5}, false},
		"no name for a job without an id": {why.StartedJob{Digest: "d1", Repeats: true}, Options{}, false},
	} {
		_, found := c.options.selectJob(why.Lock{Begun: []why.StartedJob{c.job}})

		assert.Equal(t, c.want, found, name)
	}
}

func TestCancellationNeedsThePermissionOfAForceRelease(t *testing.T) {
	for name, c := range map[string]struct {
		given     func(*fixture)
		code      leaseclient.Code
		principal string
	}{
		"a wrong key": {func(f *fixture) {
			f.Authenticate = func(context.Context) (Operator, error) { return Operator{}, apikey.ErrInvalid }
		}, leaseclient.CodeInvalidCredential, ""},
		"another capability": {func(f *fixture) { f.operator.Capabilities[0] = apikey.Read }, leaseclient.CodeAccessDenied, "ada"},
		"another scope":      {func(f *fixture) { f.operator.Allow[0].Tenant = "other" }, leaseclient.CodeAccessDenied, "ada"},
	} {
		runWithFakeTime(t, name, func(t *testing.T, f *fixture) {
			f.startHungFirstAttempt()
			c.given(f)

			_, err := f.Prepare(t.Context(), f.options)

			assert.Equal(t, c.code, leaseclient.CodeOf(err))
			require.Len(t, f.audited(), 1)
			denial := f.audited()[0]
			assert.Equal(t, c.code, denial.Code)
			assert.Equal(t, c.principal, denial.PrincipalID)
			assert.Equal(t, "stuck", denial.Reason)
		})
	}
}

func TestQueueIsCheckedBeforeAnythingIsDone(t *testing.T) {
	runWithFakeTime(t, "it keeps no dead letters", func(t *testing.T, f *fixture) {
		f.startHungFirstAttempt()
		f.CheckQueue = func(_ context.Context, _, queue string) error { return errors.New(queue + " keeps none") }

		_, err := f.Prepare(t.Context(), f.options)

		assert.ErrorContains(t, err, "jobs keeps none\nnothing was done. To cancel the job anyway, pass --may-delete")
	})
	runWithFakeTime(t, "an equal job of another virtual host begins during the check", func(t *testing.T, f *fixture) {
		f.reported = []why.StartedJob{{Digest: "d1", Queue: "jobs", VHost: "shop", Repeats: true}}
		var checked string
		f.CheckQueue = func(_ context.Context, vhost, _ string) error {
			checked = vhost
			f.reported = []why.StartedJob{{Digest: "d1", Queue: "jobs", VHost: "/", Repeats: true}}
			return nil
		}

		_, err := f.Prepare(t.Context(), f.options)

		assert.Equal(t, "shop", checked)
		assert.ErrorContains(t, err, "comes from a different queue")
	})
	runWithFakeTime(t, "an equal job begins during the check", func(t *testing.T, f *fixture) {
		seen := f.startHungFirstAttempt()
		f.CheckQueue = func(context.Context, string, string) error {
			f.endAttempt(seen)
			f.startAttempt(false)
			return nil
		}

		_, err := f.Prepare(t.Context(), f.options)

		assert.Equal(t, leaseclient.CodeNotFound, leaseclient.CodeOf(err))
		assert.Contains(t, f.output(), "fencerider cancel order-7 --job d1 --token 2 --reason stuck")
	})
}

func TestSuggestCommandsExplainsMissingJob(t *testing.T) {
	for want, c := range map[string]struct {
		lock why.Lock
		code leaseclient.Code
	}{
		"per_target: one":             {why.Lock{Holder: &why.Holder{}}, leaseclient.CodeNotFound},
		"found no job for this key":   {why.Lock{}, leaseclient.CodeNotFound},
		"cannot read the key's state": {why.Lock{Problem: "no answer"}, leaseclient.CodeUnavailable},
	} {
		err := SuggestCommands(why.Answer{Locks: []why.Lock{c.lock}}, func(line string) { t.Error(line) })

		require.ErrorContains(t, err, want)
		assert.Equal(t, c.code, leaseclient.CodeOf(err), want)
	}
}

func TestReasonReachesTheStoreWithoutItsSecret(t *testing.T) {
	runWithFakeTime(t, "an API key", func(t *testing.T, f *fixture) {
		const masked = "leaked: star_sk_v1_***"
		f.startHungFirstAttempt()
		f.options.Reason = "leaked: star_sk_v1_key_1_opensesame"

		result := f.start(t.Context())

		assert.Equal(t, masked, f.request().Reason)
		history, err := f.store.History(t.Context(), leaseclient.HistoryRequest{Identity: lock, Deadline: time.Now().Add(time.Second)})
		require.NoError(t, err)
		assert.Equal(t, masked, history.Entries[0].Reason)
		f.sidecarRejects()
		require.NoError(t, <-result)
	})
}
