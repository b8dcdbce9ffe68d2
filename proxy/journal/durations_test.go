package journal

import (
	"context"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/fence/jobs"
	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/leaseclient/journalstore"
)

// dayOf adds up the hours of a kind.
func dayOf(times KindDurations, kind string) (sum Times) {
	for _, hour := range times.Kinds[kind] {
		sum = sum.Plus(hour)
	}
	return sum
}

func TestDurationsAreSummedPerOwnerAndHour(t *testing.T) {
	for _, first := range []*fixture{newFixture(t), fixtureAt(t, embeddedStore(t))} {
		second := writerOn(t, first.store)
		stranger := writerOn(t, first.store)
		stranger.opts.Sidecar.Principal = "stranger"
		now := time.Now()
		earlier := now.Add(-3 * time.Hour)

		first.AddDuration("ship", jobs.Record{At: now, AtWorker: time.Second})
		first.AddDuration("ship", jobs.Record{At: earlier, AtWorker: 400 * time.Millisecond})
		second.AddDuration("ship", jobs.Record{At: earlier, AtWorker: 200 * time.Millisecond})
		stranger.AddDuration("secret", jobs.Record{At: now, AtWorker: time.Second})
		for _, f := range []*fixture{first, second, stranger} {
			f.write()
		}

		times, err := LastDayDurations(t.Context(), first.store, func(principal string, _ leaseclient.Identity) bool { return principal == "me" })
		require.NoError(t, err)
		assert.Len(t, times.Kinds, 1)
		assert.Equal(t, Times{Runs: 3, Total: 1600 * time.Millisecond}, dayOf(times, "ship"))
		assert.Equal(t, 300*time.Millisecond, times.Kinds["ship"][earlier.Sub(times.Start)/time.Hour].Mean())
	}
}

func TestKindsOfAnHourAreBounded(t *testing.T) {
	f := newFixture(t)
	now := time.Now()
	for n := range journalstore.MaxSums + 1 {
		f.AddDuration(fmt.Sprint(n), jobs.Record{At: now})
	}

	f.write()

	times, err := LastDayDurations(t.Context(), f.store, allVisible)
	require.NoError(t, err)
	assert.Len(t, times.Kinds, journalstore.MaxSums)
	assert.True(t, times.Full)
}

// sumsStore notes when it gets sums, and adds up their runs.
type sumsStore struct {
	began time.Time
	calls []time.Duration
	runs  int64
}

func (s *sumsStore) Write(_ context.Context, b journalstore.Batch) (int64, error) {
	if len(b.Sums) > 0 {
		s.calls = append(s.calls, time.Since(s.began).Round(time.Second))
	}
	for _, sum := range b.Sums {
		s.runs += sum.Attempts
	}
	return 0, nil
}

func TestDurationsAreWrittenEveryMinuteAndAtShutdown(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		store := &sumsStore{began: time.Now()}
		f := writerOn(t, store)
		ctx, stop := context.WithCancel(t.Context())
		go func() {
			defer stop()
			for range 150 {
				f.AddDuration("ship", jobs.Record{At: time.Now()})
				f.Add(newRecord(jobs.Rejected, "a", 1))
				time.Sleep(time.Second + time.Microsecond) // virtual time
			}
		}()

		f.Run(ctx)

		assert.Equal(t, []time.Duration{time.Second, 61 * time.Second, 121 * time.Second, 150 * time.Second}, store.calls)
		assert.EqualValues(t, 150, store.runs)
	})
}
