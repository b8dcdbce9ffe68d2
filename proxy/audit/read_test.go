package audit

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/couch/client"
	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

// stored is an event as a file has it; its lease id tells it apart.
func stored(t *testing.T, id string, change func(e *Event)) []byte {
	t.Helper()
	e := Event{EventType: TypeRenew, Code: leaseclient.CodeRenewed, LeaseID: id, At: leaseclient.StoreTime(1_700_000_000_000)}
	if change != nil {
		change(&e)
	}
	e.complete(time.Unix(1_700_000_000, 0))
	b, err := json.Marshal(e)
	require.NoError(t, err)
	return b
}

// collector is a reader that remembers.
type collector struct {
	Reader
	mu     sync.Mutex
	ids    []string
	broken []string
}

func newCollector(f Filter) *collector {
	c := &collector{}
	c.Reader = Reader{
		Filter: f,
		OnEvent: func(_ []byte, e Event) error {
			c.mu.Lock()
			defer c.mu.Unlock()
			c.ids = append(c.ids, e.LeaseID)
			return nil
		},
		OnInvalid: func(location string, err error) {
			c.mu.Lock()
			defer c.mu.Unlock()
			c.broken = append(c.broken, filepath.Base(location)+" "+err.Error())
		},
	}
	return c
}

func (c *collector) found() []string {
	c.mu.Lock()
	defer c.mu.Unlock()
	return slices.Clone(c.ids)
}

func TestFilesAreReadInOrderAndInvalidLinesSkipped(t *testing.T) {
	dir := t.TempDir()
	path := filepath.Join(dir, "audit.log")
	write := func(name string, lines ...string) {
		t.Helper()
		require.NoError(t, os.WriteFile(filepath.Join(dir, name), []byte(strings.Join(lines, "\n")), 0o600))
	}
	event := func(id string) string { return string(stored(t, id, nil)) }
	write("audit.log.2", event("1"), "{broken", "", event("2"), "")
	write("audit.log.1", event("3"), strings.Repeat("x", maxLineBytes+10), event("4"), "")
	write("audit.log", event("5"), `{"no":"event"}`, event("cut off")[:20])
	c := newCollector(Filter{})
	require.NoError(t, c.ReadFiles(t.Context(), path))
	if got := strings.Join(c.ids, ""); got != "12345" {
		t.Errorf("found %s", got)
	}
	if got := strings.Join(c.broken, "\n"); got != fmt.Sprintf("audit.log.2:2 is not a valid audit event\naudit.log.1:2 is longer than %d bytes\naudit.log:2 is not a valid audit event\naudit.log:3 is truncated", maxLineBytes) {
		t.Errorf("broken:\n%s", got)
	}
	// The latest are found without those that were put aside before them.
	for n, want := range map[int]string{1: "5", 2: "345", 3: "345", 4: "12345", 9: "12345"} {
		c := newCollector(Filter{})
		c.Latest = n
		if err := c.ReadFiles(t.Context(), path); err != nil || strings.Join(c.ids, "") != want || strings.Contains(strings.Join(c.broken, ""), "log.2") != (n > 3) {
			t.Errorf("the latest %d: %v, broken %v, %v", n, c.ids, c.broken, err)
		}
	}
	// One that somebody took away does not hide those behind it.
	require.NoError(t, os.Remove(filepath.Join(dir, "audit.log.1")))
	c = newCollector(Filter{})
	if err := c.ReadFiles(t.Context(), path); err != nil || strings.Join(c.ids, "") != "125" {
		t.Errorf("found %v, %v", c.ids, err)
	}
	stop := errors.New("enough")
	c.OnEvent = func([]byte, Event) error { return stop }
	err := c.ReadFiles(t.Context(), path)
	assert.ErrorIs(t, err, stop)
	assert.ErrorIs(t, c.ReadFiles(t.Context(), filepath.Join(dir, "nothing")), os.ErrNotExist)
}

func TestFirstRotationAfterListingHidesNoFile(t *testing.T) {
	dir := t.TempDir()
	path := filepath.Join(dir, "audit.log")
	sink, err := OpenFile(FileOptions{Path: path, MaxBytes: 1, Keep: 100})
	require.NoError(t, err)
	defer sink.Close()
	require.NoError(t, sink.Write([][]byte{stored(t, "before", nil)}))
	entries, err := os.ReadDir(dir)
	require.NoError(t, err)
	require.NoError(t, sink.Write([][]byte{stored(t, "after", nil)}))

	files, err := openListed(path, entries)

	require.NoError(t, err)
	defer closeFiles(files)
	c := newCollector(Filter{})
	require.NoError(t, c.readFiles(t.Context(), files))
	assert.Equal(t, []string{"before", "after"}, c.found())
}

func TestFilter(t *testing.T) {
	at := time.UnixMilli(1_700_000_000_000)
	raw := stored(t, "lease_1", func(e *Event) {
		e.EventType, e.Code, e.PrincipalID, e.TenantID, e.ProgramID, e.TargetID = TypeRevoke, leaseclient.CodeLost, "prn", "ten", "pro", "tar"
	})
	var e Event
	require.NoError(t, json.Unmarshal(raw, &e))
	for f, want := range map[*Filter]bool{
		{}: true, {LeaseID: "lease_1"}: true, {LeaseID: "lease"}: false, {Type: TypeRevoke}: true, {Type: TypeRenew}: false, {Code: leaseclient.CodeLost}: true, {Code: leaseclient.CodeRenewed}: false,
		{PrincipalID: "prn", TenantID: "ten", ProgramID: "pro", TargetIDs: []string{"other", "tar"}}: true, {TenantID: "other"}: false, {ProgramID: "other"}: false, {TargetIDs: []string{"other"}}: false, {PrincipalID: "other"}: false,
		{Since: at}: true, {Since: at.Add(time.Millisecond)}: false, {Until: at}: false, {Until: at.Add(time.Millisecond)}: true,
		{Refused: true}: true, {Text: `"prn"`}: true, {Text: "nowhere"}: false,
	} {
		assert.Equal(t, want, f.Matches(e, raw), "%+v", f)
	}
	if ok := stored(t, "x", nil); (Filter{Refused: true}).Matches(Event{Class: leaseclient.AuditAccepted}, ok) {
		t.Error("an accepted one counts as refused")
	}
}

// TestFilesRotatedDuringReadAreReadOnce: names say nothing then of what is
// behind them.
func TestFilesRotatedDuringReadAreReadOnce(t *testing.T) {
	path := filepath.Join(t.TempDir(), "audit.log")
	sink, err := OpenFile(FileOptions{Path: path, MaxBytes: 1, Keep: 100})
	require.NoError(t, err)
	defer sink.Close()
	var want []string
	write := func(id string) {
		t.Helper()
		require.NoError(t, sink.Write([][]byte{stored(t, id, nil)}))
	}
	for i := range 5 {
		want = append(want, fmt.Sprint("e-", i))
		write(want[i])
	}
	c := newCollector(Filter{})
	found := c.OnEvent
	c.OnEvent = func(raw []byte, e Event) error {
		write("later")
		return found(raw, e)
	}
	if err := c.ReadFiles(t.Context(), path); err != nil || !slices.Equal(c.ids, want) {
		t.Errorf("found %v, %v", c.ids, err)
	}
}

// TestFollowedFileLosesNothingOverRotations writes through the sink itself, with files
// so short that nearly every event begins a new one.
func TestFollowedFileLosesNothingOverRotations(t *testing.T) {
	path := filepath.Join(t.TempDir(), "audit.log")
	sink, err := OpenFile(FileOptions{Path: path, MaxBytes: 1500, Keep: 1000})
	require.NoError(t, err)
	defer sink.Close()
	write := func(id string) {
		t.Helper()
		require.NoError(t, sink.Write([][]byte{stored(t, id, nil)}))
	}
	var want []string
	for i := range 20 {
		want = append(want, fmt.Sprint("before-", i))
		write(want[i])
	}
	c := newCollector(Filter{})
	ctx, cancel := context.WithCancel(t.Context())
	ready, done := make(chan struct{}), make(chan error, 1)
	go func() { done <- c.Follow(ctx, path, func() error { close(ready); return nil }) }()
	<-ready
	if got := c.found(); !slices.Equal(got, want) {
		t.Errorf("before: %v", got)
	}
	// The writer is quicker by several files than the reader.
	for round := range 3 {
		for i := range 7 {
			want = append(want, fmt.Sprint("after-", round, i))
			write(want[len(want)-1])
		}
		leasetest.Eventually(t, "the reader has found every event", func() bool { return len(c.found()) >= len(want) })
	}
	cancel()
	assert.NoError(t, <-done)
	if got := c.found(); !slices.Equal(got, want) {
		t.Errorf("found %v", got)
	}
}

func TestFollowerLosesNoFileThatIsRotatedWhileItCatchesUp(t *testing.T) {
	path := filepath.Join(t.TempDir(), "audit.log")
	sink, err := OpenFile(FileOptions{Path: path, MaxBytes: 1500, Keep: 100})
	require.NoError(t, err)
	defer sink.Close()
	var want []string
	write := func(events int) error {
		for range events {
			want = append(want, fmt.Sprint("e-", len(want)))
			if err := sink.Write([][]byte{stored(t, want[len(want)-1], nil)}); err != nil {
				return err
			}
		}
		return nil
	}
	require.NoError(t, write(1))
	const last = "e-24"
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	c := newCollector(Filter{})
	found := c.OnEvent
	c.OnEvent = func(raw []byte, e Event) error {
		err := found(raw, e)
		switch ids := c.found(); ids[len(ids)-1] {
		case "e-6": // its file was rotated before the follower came to it
			return write(12)
		case last:
			cancel()
		}
		return err
	}

	require.NoError(t, c.Follow(ctx, path, func() error { return write(12) }))

	assert.Equal(t, want, c.found())
}

func TestDatabaseIsReadPageByPage(t *testing.T) {
	u := leasetest.ServiceURL(t, "FENCERIDER_TEST_COUCHDB_URL")
	name := "audit" + strings.TrimPrefix(strings.ToLower(leaseclient.NewID("")), "_")
	sink := OpenCouch(client.New(u, client.Options{}), name)
	defer sink.Close()
	var want []string
	for batch := range 3 {
		var lines [][]byte
		for i := range pageSize / 2 {
			want = append(want, fmt.Sprintf("e-%d-%d", batch, i))
			lines = append(lines, stored(t, want[len(want)-1], nil))
		}
		require.NoError(t, sink.Write(lines))
	}
	t.Cleanup(func() {
		_ = sink.(*couchSink).db.Client().DestroyDB(context.Background(), name)
		_ = sink.Close()
	})
	c := newCollector(Filter{})
	require.NoError(t, c.ReadDatabase(t.Context(), sink.(*couchSink).server, name))
	slices.Sort(want)
	got := slices.Sorted(slices.Values(c.ids))
	if !slices.Equal(got, want) || len(c.broken) > 0 {
		t.Errorf("found %d of %d, broken %v", len(got), len(want), c.broken)
	}
	none := newCollector(Filter{Since: time.Now().Add(time.Hour)})
	if err := none.ReadDatabase(t.Context(), sink.(*couchSink).server, name); err != nil || len(none.ids) > 0 {
		t.Errorf("%v, found %v", err, none.ids)
	}
}

// FuzzReader holds that every line is an event, is told to be none, or is empty, and that
// events come out as they stand.
func FuzzReader(f *testing.F) {
	f.Add([]byte("{\"event_type\":\"target_lease_key\",\"at\":\"2026-12-09T12:00:00.000Z\"}\n\n{broken\n{}"))
	f.Fuzz(func(t *testing.T, data []byte) {
		path := filepath.Join(t.TempDir(), "audit.log")
		require.NoError(t, os.WriteFile(path, data, 0o600))
		found, broken := 0, 0
		r := Reader{
			OnEvent: func(raw []byte, e Event) error {
				found++
				if !bytes.Contains(data, raw) || e.EventType == "" {
					t.Fatalf("%q is not in the file", raw)
				}
				return nil
			},
			OnInvalid: func(string, error) { broken++ },
		}
		require.NoError(t, r.ReadFiles(t.Context(), path))
		lines := 0
		for l := range bytes.Lines(data) {
			if len(bytes.TrimSpace(l)) > 0 {
				lines++
			}
		}
		// A last line that is cut off is broken even where it is of spaces alone.
		if got := found + broken; got < lines || got > lines+1 {
			t.Fatalf("%d events and %d broken lines of %d", found, broken, lines)
		}
	})
}
