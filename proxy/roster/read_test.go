package roster

import (
	"encoding/json"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/leaseclient"
)

func TestSecretsInTheReportOfAnEarlierReleaseAreMasked(t *testing.T) {
	activityWith := func(login, token string) Activity {
		job := Job{Title: "https://" + login + "@shop.test/a"}
		return Activity{
			Items:             []Item{{Job: job}},
			LatestLostResults: []Item{{Detail: "jobs for " + job.Title}},
			Failing:           []FailingJob{{Job: job, Error: "E: https://chat.test/services/T01/B01/" + token}},
		}
	}
	stored, err := json.Marshal(activityWith("app:hunter2", "hunter2"))
	require.NoError(t, err)
	b := &fakeStore{last: leaseclient.Report{About: `{"service_instance_id":"a"}`, Activity: string(stored)}}

	list, err := Read(t.Context(), b)

	require.NoError(t, err)
	require.Len(t, list.Sidecars, 1)
	got, want := list.Sidecars[0], activityWith("***", "***")
	assert.Equal(t, want.Items[0].Job, got.Items[0].Job)
	assert.Equal(t, want.LatestLostResults[0].Detail, got.LatestLostResults[0].Detail)
	assert.Equal(t, want.Failing, got.Failing)
}

func TestReportWithoutCodesGetsThemFromItsTexts(t *testing.T) {
	const activity = `{"state":"not ready: couchdb","lost_results":2,"items":[
		{"kind":"lost","detail":"may still run; the worker is stopping it, which will take at most another 5s"},
		{"kind":"lost","detail":"may still be running"},
		{"kind":"waiting","detail":"the job that called this one probably holds the target, and may be waiting for the result"}]}`

	s, ok := decode(leaseclient.Report{About: `{"service_instance_id":"a"}`, Activity: activity})

	require.True(t, ok)
	assert.Equal(t, "not ready: couchdb; dropped results: 2; a stale attempt may still be running", s.AllConditions().Join("; "))
	assert.EqualValues(t, "stale_stopping", s.Items[0].Reason)
	assert.EqualValues(t, "caller_holds_key", s.Items[2].Reason)
}
