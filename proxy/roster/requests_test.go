package roster

import (
	"context"
	"slices"
	"strconv"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.uber.org/zap"

	"github.com/starintel/fencerider/leaseclient"
)

// memoStore is a board with one memo.
type memoStore struct {
	fakeStore
	memo      string
	memoCalls int
}

func (b *memoStore) Memo(context.Context, string, string) (string, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.memoCalls++
	return b.memo, nil
}

func (b *memoStore) ReplaceMemo(_ context.Context, _, _, old, text string, _ time.Duration) (string, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	earlier := b.memo
	if earlier == old {
		b.memo = text
	}
	return earlier, nil
}

// publishJobs runs a sidecar with a job for each of the keys "0", "1", and so on, of which "0" is
// the oldest. It returns after the first report.
func publishJobs(t *testing.T, jobs int) *memoStore {
	t.Helper()
	b := &memoStore{}
	var a Activity
	for i := range jobs {
		a.Items = append(a.Items, Item{Kind: AtWorker, Identity: leaseclient.Identity{TargetID: strconv.Itoa(i)}, AgeMS: int64(jobs - i)})
	}
	var running sync.WaitGroup
	running.Go(func() {
		Publish(t.Context(), b, func() (About, Activity) { return About{Instance: "a"}, a }, nil, zap.NewNop())
	})
	t.Cleanup(running.Wait)
	synctest.Wait()
	return b
}

func everySidecar(Sidecar) bool { return true }

func (b *memoStore) report(t *testing.T) Sidecar {
	t.Helper()
	list, err := Read(t.Context(), b)
	require.NoError(t, err)
	require.Len(t, list.Sidecars, 1)
	return list.Sidecars[0]
}

func TestFullReportIncludesTheKeysOfConcurrentRequests(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b, keys := publishJobs(t, 2000), []string{"1999", "700", "1200"}
		require.False(t, b.report(t).Includes(keys))
		start := time.Now()

		var commands sync.WaitGroup
		for _, key := range keys {
			commands.Go(func() { RequestKeys(t.Context(), b, []string{key}, everySidecar) })
		}
		commands.Wait()

		assert.Less(t, time.Since(start), 2*checkInterval)
		report := b.report(t)
		assert.True(t, report.Includes(keys))
		assert.Len(t, report.Items, maxItems)
		assert.Equal(t, "0", report.Items[0].Identity.TargetID, "the oldest item stays first")
		for _, key := range keys {
			assert.True(t, slices.ContainsFunc(report.Items, func(i Item) bool { return i.Identity.TargetID == key }), key)
		}
	})
}

func TestNewRequestEvictsOldest(t *testing.T) {
	b := &memoStore{}

	for i := range maxRequestedKeys + 1 {
		addRequests(t.Context(), b, []string{strconv.Itoa(i)})
	}

	hashes, err := readRequests(t.Context(), b)
	require.NoError(t, err)
	assert.NotContains(t, b.memo, hashOfKey("0"))
	assert.Equal(t, hashOfKey(strconv.Itoa(maxRequestedKeys)), hashes[maxRequestedKeys-1])
}

func TestNoRequestUnlessReportIsFull(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := publishJobs(t, maxItems)

		RequestKeys(t.Context(), b, []string{"7"}, everySidecar)
		time.Sleep(time.Minute) // virtual time
		synctest.Wait()

		assert.Zero(t, b.memoCalls)
	})
}

func TestRequestToASidecarThatIgnoresItTimesOut(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b, start := &memoStore{}, time.Now()
		b.last = leaseclient.Report{About: `{"service_instance_id":"a"}`, Activity: `{"omitted":1}`}

		RequestKeys(t.Context(), b, []string{"7"}, func(Sidecar) bool { return false })
		assert.Zero(t, time.Since(start), "the sidecar of another owner is not awaited")

		RequestKeys(t.Context(), b, []string{"7"}, everySidecar)
		assert.Equal(t, RequestTimeout, time.Since(start))
	})
}

func TestReportConfirmsNoRequestWhoseItemsDoNotFit(t *testing.T) {
	s := Sidecar{About: About{Instance: "a"}, Running: true}
	s.Requested = []string{hashOfKey("7")}
	s.Items = slices.Repeat([]Item{{Identity: leaseclient.Identity{TargetID: "7"}}}, maxItems+1)

	about, activity, _, err := s.encode()

	require.NoError(t, err)
	got, _ := decode(leaseclient.Report{About: string(about), Activity: string(activity)})
	assert.False(t, got.Includes([]string{"7"}))
}
