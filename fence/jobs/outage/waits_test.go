package outage

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/starintel/fencerider/fence"
	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/leaseclient/leasetest/bubble"
)

// downStore fails all reads until one time, and all commits until another.
type downStore struct {
	fence.Gate
	reads, commits time.Time
	err            error
}

func (s downStore) failsUntil(end time.Time) error {
	if time.Now().Before(end) {
		return s.err
	}
	return nil
}

func (s downStore) Begin(context.Context, leaseclient.Ref, []leaseclient.Commit) ([]*fence.Accepted, error) {
	return nil, s.failsUntil(s.commits)
}

func (s downStore) read(context.Context, leaseclient.Identity) (string, error) {
	return "", s.failsUntil(s.reads)
}

func TestHowLongACommitWaits(t *testing.T) {
	const s, down = time.Second, leaseclient.CodeUnavailable
	for name, c := range map[string]struct {
		code                      leaseclient.Code
		noReads, noCommits, waits time.Duration
		noJob, fails              bool
	}{
		"no outage":                {},
		"a short outage":           {code: down, noCommits: 3 * s, waits: 3 * s},
		"lost replies":             {code: leaseclient.CodeOutcomeUnknown, noCommits: 3 * s, waits: 3 * s},
		"a long outage":            {code: down, noReads: 15 * s, noCommits: 15 * s, waits: 10 * s, fails: true},
		"a pause after the outage": {code: down, noReads: 9 * s, noCommits: 15 * s, waits: 15 * s},
		"a pause without an end":   {code: down, noCommits: time.Hour, waits: 20 * s, fails: true},
		"the write of no job":      {code: down, noCommits: 3 * s, noJob: true, fails: true},
		"a refusal":                {code: leaseclient.CodeLost, noCommits: 3 * s, fails: true},
	} {
		t.Run(name, func(t *testing.T) {
			bubble.Test(t, func(t *testing.T) {
				w, start := New(t.Context(), 10*s), time.Now()
				store := downStore{reads: start.Add(c.noReads), commits: start.Add(c.noCommits), err: &leaseclient.Error{Code: c.code}}
				gate := w.Gate(store, func(leaseclient.Ref) bool { return !c.noJob }, store.read)

				_, err := gate.Begin(t.Context(), leaseclient.Ref{}, nil)

				assert.Equal(t, c.fails, err != nil, "error: %v", err)
				assert.WithinRange(t, time.Now(), start.Add(c.waits), start.Add(c.waits+s))
				assert.Equal(t, c.waits > 0, w.Recent())
				assert.Empty(t, w.Servers())
			})
		})
	}
}

func TestServerIsNamedUntilItsLastWaitEnds(t *testing.T) {
	w := New(t.Context(), time.Second)
	ends := []func(){w.For("RabbitMQ"), w.For("RabbitMQ"), w.For("CouchDB")}

	for i, want := range []string{"CouchDB and RabbitMQ", "CouchDB", ""} {
		ends[i]()

		assert.Equal(t, want, w.Servers())
	}
}
