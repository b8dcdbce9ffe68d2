package proxy

import (
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/fence/jobs"
	"github.com/starintel/fencerider/proxy/control"
)

func TestStatusPageHidesEmptyColumns(t *testing.T) {
	for want, status := range map[string]control.Status{
		"key queue state duration":                {Jobs: []jobs.Status{{}}},
		"key queue state duration details":        {Jobs: []jobs.Status{{Detail: "waits"}, {}}},
		"key queue kind state duration time left": {Jobs: []jobs.Status{{Kind: "ship"}, {RemainingMS: 1}}},
		"time cause":                             {LostResults: []jobs.DroppedResult{{}}},
		"time key queue kind cause":              {LostResults: []jobs.DroppedResult{{TargetID: "x", Queue: "q", Kind: "ship"}, {}}},
		"last seen queue cause jobs":             {Unleased: []control.UnleasedJobs{{}}},
		"last seen queue kind cause jobs":        {Unleased: []control.UnleasedJobs{{Kind: "ship"}, {}}},
		"time adapter code count":                {Refusals: []control.Refusal{{}}},
		"time adapter code key count":            {Refusals: []control.Refusal{{TargetID: "x"}, {}}},
		"time adapter code lease id token count": {Refusals: []control.Refusal{{LeaseID: "lease_1", Token: 1}, {}}},
	} {
		var html strings.Builder
		require.NoError(t, page.Execute(&html, pageView{Status: status}))
		names := func(pattern string) (list string) {
			for _, m := range regexp.MustCompile(pattern).FindAllStringSubmatch(html.String(), -1) {
				list += strings.ToLower(m[1]) + " "
			}
			return list
		}

		rows := len(status.Jobs) + len(status.LostResults) + len(status.Unleased) + len(status.Refusals)
		assert.Equal(t, want+" ", names(`<th[^>]*>([\w ]+)</th>`))
		assert.Equal(t, strings.Repeat(want+" ", rows), names(`<td data-name="([\w ]+)"`), "each row has the cells of the heading")
	}
}

func TestStatusPageShowsTheIDsOfJobsAsText(t *testing.T) {
	one, other := jobs.Label{Queue: "q", MessageID: "<b>1"}, jobs.Label{Queue: "q", MessageID: "2"}
	for want, status := range map[string]control.Status{
		`<code>&lt;b&gt;0</code>`:                    {Jobs: []jobs.Status{{MessageID: "<b>0"}}},
		`<code>&lt;b&gt;1</code>`:                    {LostResults: []jobs.DroppedResult{{Jobs: []jobs.Label{one}}, {}}},
		`one of 2 jobs: .*id &lt;b&gt;1.* or .*id 2`: {LostResults: []jobs.DroppedResult{{Jobs: []jobs.Label{one, other}}}},
	} {
		var html strings.Builder

		require.NoError(t, page.Execute(&html, pageView{Status: status}))

		assert.Regexp(t, want, html.String())
	}
}

func TestStatusPageShowsEachAdviceOnce(t *testing.T) {
	lost := jobs.DroppedResult{Cause: "lease_lost; advice: correct the key"}
	status := control.Status{LostResults: []jobs.DroppedResult{lost, lost}, Hints: []string{"correct the key"}}
	var html strings.Builder

	require.NoError(t, page.Execute(&html, pageView{Status: status}))

	assert.Equal(t, 2, strings.Count(html.String(), "lease_lost"))
	assert.Equal(t, 1, strings.Count(html.String(), "correct the key"))
}
