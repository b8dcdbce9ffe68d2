package suggest

import (
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/fence/policy"
	"github.com/starintel/fencerider/fence/traffic"
)

// underFixedKey returns the saved samples of a worker with the fixed key "feed" and a checkpoint.
func underFixedKey(t *testing.T, script string) *traffic.Samples {
	t.Helper()
	w := newWorker(t, "")
	w.play(lines(script), "order1")
	w.seen.Endpoint("db", policy.EndpointLocal)
	seen := w.seen.Samples()
	seen.FixedKey = "feed"
	saved, err := seen.Save()
	require.NoError(t, err)
	seen, err = traffic.Load(saved)
	require.NoError(t, err)
	return seen
}

func TestEveryWriteKeepsTheLeaseOfTheFixedKey(t *testing.T) {
	for _, script := range []string{`write db % {};publish e done {}`, `job {"order":"%"};write db % {};publish e done {};ack`} {
		seen := underFixedKey(t, script)
		want := seen.Identity
		want.TargetID = "feed"

		text := Policy(seen)

		p := newWorker(t, text).policy
		for _, w := range []policy.DocumentWrite{{Database: "db", ID: "a"}, {Database: "unseen", ID: "a"}, {Database: "db", ID: "_design/a"}} {
			d, _ := p.ResolveDocument(w)
			assert.Equal(t, want, d.Identity)
			assert.False(t, d.OnWrite)
		}
		d, _ := p.ResolvePublish(policy.Publish{RoutingKey: "unseen"})
		assert.Equal(t, want, d.Identity)
		assert.Equal(t, []string{`couch.open[0]: database "db": _local is allowed without a lease`}, p.Unprotected())
		assert.Contains(t, Report(text), "2 sampled writes: 2 are fenced")
	}
}

func TestReportSaysThatAKeyOfJobsReplacesTheFixedKey(t *testing.T) {
	report := Report(Policy(underFixedKey(t, `job {"order":"%"};write db % {};ack`), "order"))

	assert.Contains(t, report, `Serialized: queue "jobs"`)
	assert.Contains(t, report, `the fixed key "feed" no longer fences any writes`)
}
