package why

import (
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/proxy/roster"
)

func TestAdviceBeginsWithTheWorkersOldestJob(t *testing.T) {
	own := roster.Item{Kind: roster.AtWorker, Identity: order7, Queue: "jobs", Jobs: 1, Digest: "d1", LeaseID: "lease", Token: 5, AgeMS: 20_000}
	other := func(kind roster.Kind, key string, ageMS int64) roster.Item {
		return roster.Item{Kind: kind, Identity: leaseclient.Identity{TargetID: key}, Queue: "jobs", Jobs: 1, LeaseID: key, AgeMS: ageMS}
	}
	foreign := other(roster.AtWorker, "secret", 60_000)
	foreign.Identity.TenantID = "other"
	for name, c := range map[string]struct {
		report roster.Activity
		want   string
	}{
		"several older jobs": {
			roster.Activity{Items: []roster.Item{other(roster.AtWorker, "hanging", 50_000), other(roster.AtWorker, "buffered", 30_000), own}},
			`has the key hanging, and is from jobs. It was delivered 50s ago. The job for key order-7 may be waiting behind it.*\n +fencerider why hanging\n`,
		},
		"delivered in the same millisecond": {
			roster.Activity{Items: []roster.Item{other(roster.AtWorker, "hanging", own.AgeMS), own}}, "has the key hanging",
		},
		"a stale attempt": {
			roster.Activity{Items: []roster.Item{other(roster.AtWorker, "buffered", 30_000), own, other(roster.Stale, "hanging", 1000)}},
			"has the key hanging.*lost its lease",
		},
		"a job without a key":                    {roster.Activity{Items: []roster.Item{own}, Keyless: other(roster.AtWorker, "", 50_000)}, "has no key"},
		"a job out of scope":                     {roster.Activity{Items: []roster.Item{foreign, own}}, "is outside your scope"},
		"this job is the first":                  {report: roster.Activity{Items: []roster.Item{own, other(roster.AtWorker, "later", own.AgeMS)}, Keyless: other(roster.AtWorker, "", 5)}},
		"an older job only waits in the sidecar": {report: roster.Activity{Items: []roster.Item{other(roster.Waiting, "busy", 50_000), own}}},
	} {
		in := &query{Explainer: &Explainer{Principal: "me", Covers: func(id leaseclient.Identity) bool { return id.TenantID == "" }}}
		l := Lock{Identity: order7, Holder: &Holder{Lease: Lease{Token: 5}}}
		in.addItem(&l, roster.Sidecar{About: roster.About{Principal: "me"}, Activity: c.report}, own)
		l.Advice, l.OlderJobAdvice = in.advise(l), l.olderJobAdvice()

		text := printed(t, l)

		assert.NotContains(t, text, "secret", name)
		if c.want == "" {
			assert.NotContains(t, text, "oldest job", name)
		} else {
			assert.Regexp(t, "what to do\n  The worker's oldest job "+c.want, text, name)
		}
	}
}
