package roster

import (
	"context"
	"errors"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"go.uber.org/zap"

	"github.com/stretchr/testify/assert"

	"github.com/starintel/fencerider/leaseclient"
)

// fakeStore keeps one report in the first of two shards. The second shard has a report that is no sidecar's.
type fakeStore struct {
	Reader
	MemoReader
	mu       sync.Mutex
	last     leaseclient.Report
	puts     int
	down     map[int]bool
	watchers int
}

func (b *fakeStore) PutReport(_ context.Context, _, about, activity string, _ time.Duration) error {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.last, b.puts = leaseclient.Report{About: about, Activity: activity, At: leaseclient.StoreTime(time.Now().UnixMilli())}, b.puts+1
	return nil
}

func (b *fakeStore) Shards(context.Context) (int, error)   { return 2, nil }
func (b *fakeStore) Watchers(context.Context) (int, error) { return b.watchers, nil }

func (b *fakeStore) Reports(_ context.Context, shard int) ([]leaseclient.Report, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.last.Now = leaseclient.StoreTime(time.Now().UnixMilli())
	if b.down[shard] {
		return nil, errors.New("down")
	}
	return [][]leaseclient.Report{{b.last}, {{About: "not JSON", Activity: "{}"}}}[shard], nil
}

func TestPublishWritesChangesAndRefreshesRarely(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b, start := &fakeStore{}, time.Now()
		var jobs atomic.Int32
		ctx, cancel := context.WithCancel(t.Context())
		go Publish(ctx, b, func() (About, Activity) {
			var a Activity
			for i := range int64(jobs.Load()) + 1 {
				job := Job{MessageID: strconv.FormatInt(i, 10)}
				a.Items = append(a.Items, Item{Kind: Waiting, Jobs: 1, Job: job, AgeMS: time.Since(start).Milliseconds() - i})
			}
			return About{Instance: "a"}, a
		}, nil, zap.NewNop())
		expect := func(after time.Duration, puts, jobs int) {
			t.Helper()
			time.Sleep(after)
			synctest.Wait()
			puts -= b.puts
			l, err := Read(ctx, b)
			if err != nil || puts != 0 || len(l.Sidecars) != 1 || l.Sidecars[0].Items[0].Jobs != jobs || l.Sidecars[0].Items[0].Job.MessageID != "0" ||
				l.Sidecars[0].Items[0].AgeMS != time.Since(start).Milliseconds() {
				t.Fatalf("after %v and %d reports: %+v, %v", time.Since(start), b.puts, l, err)
			}
		}
		expect(25*time.Second, 3, 1)
		jobs.Store(2)
		expect(time.Second, 4, 3)
		cancel()
		synctest.Wait()
		if s, ok := decode(b.last); !ok || s.Running {
			t.Errorf("after the end: %+v", s)
		}
	})
}

func TestReportKeepsTheOldestItemsThatFit(t *testing.T) {
	s := Sidecar{About: About{Instance: "a"}, Running: true}
	for i := range 2000 {
		s.Items = append(s.Items, Item{Queue: strings.Repeat("<", 250) + strconv.Itoa(i), AgeMS: int64(i)})
	}
	s.Items = mergeItems(s.Items)
	about, activity, _, err := s.encode()
	got, _ := decode(leaseclient.Report{About: string(about), Activity: string(activity)})
	if err != nil || len(about)+len(activity) > leaseclient.MaxReportBytes || len(got.Items)+got.Omitted != 2000 || got.Items[0].AgeMS != 1999 {
		t.Errorf("%d bytes, %d items, %d omitted: %v", len(activity), len(got.Items), got.Omitted, err)
	}
}

func TestReadReportsIncompleteResults(t *testing.T) {
	b := &fakeStore{last: leaseclient.Report{About: `{"service_instance_id":"a","later":1}`, Activity: "{}"}, watchers: 3, down: map[int]bool{}}
	if l, err := Read(t.Context(), b); err != nil || len(l.Sidecars) != 1 || l.WithoutReport != 2 || l.Incomplete {
		t.Errorf("with all shards: %+v, %v", l, err)
	}
	b.down[1] = true
	if l, err := Read(t.Context(), b); err != nil || len(l.Sidecars) != 1 || l.WithoutReport != 0 || !l.Incomplete {
		t.Errorf("with one shard: %+v, %v", l, err)
	}
	b.down[0] = true
	if l, err := Read(t.Context(), b); err == nil {
		t.Errorf("without a shard: %+v", l)
	}
}

func TestWaitsLastFromTheFirstConflictToTheGrantOrTheLastAttempt(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w, conflict := Waits{Fixed: leaseclient.Identity{TargetID: "fixed"}}, &leaseclient.Error{Code: leaseclient.CodeConflict}
		for i, step := range []struct {
			target string
			answer error
			pause  time.Duration
			want   string
		}{
			{"a", conflict, time.Second, ""},
			{"a", conflict, time.Second, "a 2000"},
			{"a", errors.New("away"), time.Second, "a 3000"},
			{"a", nil, 0, ""},
			{"a", conflict, 0, ""},
			{"a", conflict, waitTimeout, ""},
			{"fixed", conflict, 7 * time.Second, "fixed 7000"},
			{"fixed", conflict, fixedWaitTimeout, ""},
		} {
			w.Record(leaseclient.AcquireRequest{Identity: leaseclient.Identity{TargetID: step.target}}, step.answer)
			time.Sleep(step.pause)
			var got []string
			for _, wait := range w.All() {
				got = append(got, wait.Identity.TargetID, strconv.FormatInt(wait.AgeMS, 10))
			}
			if strings.Join(got, " ") != step.want {
				t.Errorf("step %d: %q, want %q", i, got, step.want)
			}
		}
	})
}

func TestMergedItemNamesTheJobThatHasRunBefore(t *testing.T) {
	older := Item{Kind: Waiting, Jobs: 1, AgeMS: 9, Job: Job{MessageID: "new"}}
	back := Item{Kind: Waiting, Jobs: 1, AgeMS: 2, Job: Job{MessageID: "back"}, Digest: "d1", Repeats: true}

	all := mergeItems([]Item{older, back})

	oldest := []WaitingJob{{older.Job, 9}, {back.Job, 2}}
	assert.Equal(t, []Item{{Kind: Waiting, Jobs: 2, AgeMS: 9, Job: back.Job, Oldest: oldest, Digest: "d1", Repeats: true}}, all)
}

func TestListsOfWaitingJobsDisplaceNoItem(t *testing.T) {
	s := Sidecar{About: About{Instance: "a"}, Running: true}
	for i := range 2 * MaxListedJobs * 300 {
		s.Items = append(s.Items, Item{Kind: Waiting, Jobs: 1, Queue: strconv.Itoa(i % 300), Job: Job{Title: strings.Repeat("t", 550)}})
	}
	s.Items = mergeItems(s.Items)
	assert.Len(t, s.Items[0].Oldest, MaxListedJobs)
	assert.Empty(t, s.Items[maxListingItems].Oldest)

	_, _, omitted, err := s.encode()

	assert.NoError(t, err)
	assert.Zero(t, omitted)
}
