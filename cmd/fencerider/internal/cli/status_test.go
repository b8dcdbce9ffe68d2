package cli

import (
	"encoding/json"
	"strconv"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/fence/jobs"
	"github.com/starintel/fencerider/proxy/control"
)

func TestStatusNamesABlockedLock(t *testing.T) {
	const answer = `{"ready":true,"blocked_locks":[{"target_id":"target","lock_key":"key","waiting_ms":40000,"waits_for":"couchdb","cause":"CouchDB is away"}]}`
	var v control.Status
	require.NoError(t, json.Unmarshal([]byte(answer), &v))
	var out strings.Builder
	showStatus(&out, v)
	for _, want := range []string{"locks: 1 blocked", "target  key  for 40s  CouchDB is away"} {
		if !strings.Contains(out.String(), want) {
			t.Errorf("the status lacks %q:\n%s", want, &out)
		}
	}
}

func TestStatusPrintsEachAdviceOnce(t *testing.T) {
	const listed, ofEarlierPolicy = "correct the key", "correct the queue"
	v := control.Status{Hints: []string{listed}}
	for _, advice := range []string{listed, listed, ofEarlierPolicy, ofEarlierPolicy} {
		v.LostResults = append(v.LostResults, jobs.DroppedResult{Cause: "lease_lost; advice: " + advice})
	}
	var out strings.Builder

	showStatus(&out, v)

	assert.Equal(t, 4, strings.Count(out.String(), "lease_lost"))
	assert.Equal(t, 1, strings.Count(out.String(), listed))
	assert.Equal(t, 1, strings.Count(out.String(), ofEarlierPolicy))
}

func printedStatus(t *testing.T, response string) string {
	t.Helper()
	var v control.Status
	require.NoError(t, json.Unmarshal([]byte(response), &v))
	var out strings.Builder
	showStatus(&out, v)
	return out.String()
}

func TestStatusLeadsWithAStaleAttempt(t *testing.T) {
	out := printedStatus(t, `{"ready":true,"jobs":[{"state":"lost","queue":"q"}]}`)

	assert.Regexp(t, `(?s)^[^\n]*ready; a stale attempt may still be running\n.*fencerider why KEY.*q +stale for`, out)
}

func TestStatusShowsMissingLeaseIDsOnlyIfTheyMatter(t *testing.T) {
	for missing, want := range map[uint64]bool{0: true, 1: true, 2: false} {
		v := control.Status{UnnamedWrites: &missing, Verdicts: []control.ResultCount{{Adapter: "couch", Code: "accepted", Count: 2}}}
		assert.Equal(t, want, missingLeaseIDsMatter(v), "%d of 2 writes have no lease ID", missing)

		// Operators read the count before they set "unnamed: deny", so it is never hidden.
		var out strings.Builder
		showStatus(&out, v)
		assert.Contains(t, out.String(), "client library): "+strconv.FormatUint(missing, 10))
	}
}

func TestStatusSummarizesManyWaitingJobs(t *testing.T) {
	summarized := func(waiting int) (control.Status, string) {
		v := control.Status{Jobs: []jobs.Status{{State: jobs.InHand, MessageID: "running"}}}
		for n := range waiting {
			j := jobs.Status{State: jobs.Waiting, Queue: "jobs", MessageID: "m" + strconv.Itoa(n), AgeMS: 9000}
			j.Identity.TargetID = "order-" + strconv.Itoa(min(n, 30))
			v.Jobs = append(v.Jobs, j)
		}
		v.Summarize()
		var out strings.Builder
		showStatus(&out, v)
		return v, out.String()
	}

	_, text := summarized(maxWaitingListed)
	assert.Contains(t, text, "id m199")
	assert.NotContains(t, text, "by key")

	v, _ := summarized(control.MaxListedWaiting)
	assert.Zero(t, v.OmittedJobs)

	v, text = summarized(42_000)
	assert.Len(t, v.Jobs, 1+control.MaxListedWaiting)
	assert.Equal(t, 40_000, v.OmittedJobs)
	assert.Regexp(t, `(?s)id running.*and 41990 more waiting jobs.*by key\n +order-30 +jobs +41970 jobs +for up to 9s.*and 11 more keys`, text)
}
