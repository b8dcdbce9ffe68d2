package audit

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"

	"github.com/starintel/fencerider/couch/client"
	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

// accepted is an ordinary event.
func accepted() Event {
	return Event{EventType: TypeAcquire, Code: leaseclient.CodeAcquired, PrincipalClass: ClassLocal, RequestID: "request_1"}
}

// newLog returns a log on sinks, and what it shows.
func newLog(t *testing.T, now func() time.Time, sinks ...Sink) (*Log, *observer.ObservedLogs) {
	t.Helper()
	core, logs := observer.New(zap.InfoLevel)
	l := New(Options{Logger: zap.New(core), Sinks: sinks, Now: now})
	t.Cleanup(func() { _ = l.Close() })
	return l, logs
}

// lines reads the events of a file.
func lines(t *testing.T, path string) []Event {
	t.Helper()
	b, err := os.ReadFile(path)
	require.NoError(t, err)
	var out []Event
	for line := range strings.Lines(string(b)) {
		if strings.TrimSpace(line) == "" {
			continue
		}
		var e Event
		if err := json.Unmarshal([]byte(line), &e); err != nil {
			continue // a line that a crash cut off
		}
		out = append(out, e)
	}
	return out
}

func TestEventsAreCompletedFromTheTable(t *testing.T) {
	path := filepath.Join(t.TempDir(), "audit.log")
	s, err := OpenFile(FileOptions{Path: path, MaxBytes: 64 << 20, Keep: 10})
	require.NoError(t, err)
	l, _ := newLog(t, nil, s)
	for _, info := range leaseclient.Codes() {
		require.NoError(t, l.RecordDurably(t.Context(), Event{EventType: TypeRenew, Code: info.Code}))
	}
	got := lines(t, path)
	if len(got) != len(leaseclient.Codes()) {
		t.Fatalf("%d events", len(got))
	}
	for i, info := range leaseclient.Codes() {
		e := got[i]
		assert.Equal(t, info.Code, e.Code, "%+v", e)
		assert.Equal(t, info.Audit, e.Class, "%s: %+v", info.Code, e)
		assert.Equal(t, info.Retryable, e.Retryable, "%s: %+v", info.Code, e)
		assert.NotEmpty(t, e.CorrelationID, "%s: %+v", info.Code, e)
		assert.NotEmpty(t, e.DecisionID, "%s: %+v", info.Code, e)
		assert.NotEmpty(t, e.BackendHealth, "%s: %+v", info.Code, e)
		assert.Equal(t, DeadlineNone, e.DeadlineClass, "%s: %+v", info.Code, e)
		assert.Equal(t, ClassSystem, e.PrincipalClass, "%s: %+v", info.Code, e)
		assert.Equal(t, TimeSourceServer, e.TimeSource, "%s: %+v", info.Code, e)
		assert.NotZero(t, e.At, "%s: %+v", info.Code, e)
	}
	if err := l.RecordDurably(t.Context(), Event{EventType: "other", Code: leaseclient.CodeAcquired}); err == nil {
		t.Error("an unknown type is recorded")
	}
	if err := l.RecordDurably(t.Context(), Event{EventType: TypeRenew, Code: "other"}); err == nil {
		t.Error("an unknown code is recorded")
	}
	fi, err := os.Stat(path)
	if err != nil || fi.Mode().Perm() != 0o600 {
		t.Errorf("mode %v %v", fi.Mode(), err)
	}
}

func TestFloodsAreSampledInLogAndCompleteInFile(t *testing.T) {
	path := filepath.Join(t.TempDir(), "audit.log")
	s, err := OpenFile(FileOptions{Path: path, MaxBytes: 64 << 20, Keep: 10})
	require.NoError(t, err)
	now := time.Unix(1_700_000_000, 0)
	l, logs := newLog(t, func() time.Time { return now }, s)
	const n = 1000
	for range n {
		l.Record(accepted())
	}
	for range 20 {
		l.Record(Event{EventType: TypeRevoke, Code: leaseclient.CodeRevoked})
	}
	if got := logs.FilterMessage("audit").Len(); got != 10+20 {
		t.Errorf("%d events shown", got)
	}
	now = now.Add(time.Minute)
	l.Record(accepted())
	counted := logs.FilterMessage("suppressed repeated audit events in the process log").All()
	if assert.Len(t, counted, 1) {
		assert.Equal(t, int64(n-10), counted[0].ContextMap()["count"], "%v", counted)
	}
	require.NoError(t, l.Close())
	if got := len(lines(t, path)); got != n+21 {
		t.Errorf("the file has %d events", got)
	}
}

func TestFileIsRotatedAndNothingIsLost(t *testing.T) {
	path := filepath.Join(t.TempDir(), "audit.log")
	s, err := OpenFile(FileOptions{Path: path, MaxBytes: 4096, Keep: 50})
	require.NoError(t, err)
	l, _ := newLog(t, nil, s)
	var wg sync.WaitGroup
	for w := range 8 {
		wg.Go(func() {
			for i := range 20 {
				e := accepted()
				e.RequestID = fmt.Sprintf("request_%d_%d", w, i)
				assert.NoError(t, l.RecordDurably(t.Context(), e))
			}
		})
	}
	wg.Wait()
	files, err := filepath.Glob(path + "*")
	require.NoError(t, err)
	require.GreaterOrEqual(t, len(files), 5, "%v", files)
	seen := map[string]bool{}
	for _, f := range files {
		fi, err := os.Stat(f)
		if err != nil || fi.Mode().Perm() != 0o600 {
			t.Errorf("%s: want mode 0600, got %v: %v", f, fi.Mode(), err)
		}
		for _, e := range lines(t, f) {
			seen[e.RequestID] = true
		}
	}
	if len(seen) != 160 {
		t.Errorf("%d of 160 events are there", len(seen))
	}
}

// TestDeletedFileIsRecreated: what is written to one that was removed or put aside, by
// hand or by another process, nobody finds.
func TestDeletedFileIsRecreated(t *testing.T) {
	path := filepath.Join(t.TempDir(), "audit.log")
	var logs []*Log
	for range 2 {
		s, err := OpenFile(FileOptions{Path: path, MaxBytes: 2000, Keep: 100})
		require.NoError(t, err)
		l, _ := newLog(t, nil, s)
		logs = append(logs, l)
	}
	record := func(l *Log, id string) {
		t.Helper()
		e := accepted()
		e.RequestID = id
		require.NoError(t, l.RecordDurably(t.Context(), e))
		if got := lines(t, path); got[len(got)-1].RequestID != id {
			t.Errorf("%s is not at the end of the file", id)
		}
	}
	for i := range 10 {
		for n, l := range logs {
			record(l, fmt.Sprintf("request_%d_%d", n, i))
		}
	}
	require.NoError(t, os.Remove(path))
	record(logs[0], "request_last")
}

func TestLineTruncatedByCrashIsTerminated(t *testing.T) {
	path := filepath.Join(t.TempDir(), "audit.log")
	require.NoError(t, os.WriteFile(path, []byte(`{"event_type":"target_le`), 0o600))
	s, err := OpenFile(FileOptions{Path: path, MaxBytes: 64 << 20, Keep: 10})
	require.NoError(t, err)
	l, _ := newLog(t, nil, s)
	require.NoError(t, l.RecordDurably(t.Context(), accepted()))
	if got := lines(t, path); assert.Len(t, got, 1) {
		assert.Equal(t, "request_1", got[0].RequestID, "%+v", got)
	}
}

func TestUnsafeFileIsRefused(t *testing.T) {
	dir := t.TempDir()
	open := filepath.Join(dir, "open")
	require.NoError(t, os.WriteFile(open, nil, 0o600))
	require.NoError(t, os.Chmod(open, 0o644))
	for _, p := range []string{open, dir, filepath.Join(dir, "none", "x")} {
		if _, err := OpenFile(FileOptions{Path: p, MaxBytes: 64 << 20, Keep: 10}); err == nil {
			t.Errorf("%s: accepted", p)
		}
	}
}

func TestFullDiskAlertsAndRecovers(t *testing.T) {
	// /dev/full takes no byte. It is no regular file, so the sink and its path are
	// pointed at it only after it was opened.
	path := filepath.Join(t.TempDir(), "audit.log")
	s, err := OpenFile(FileOptions{Path: path, MaxBytes: 64 << 20, Keep: 10})
	require.NoError(t, err)
	full, err := os.OpenFile("/dev/full", os.O_WRONLY, 0)
	require.NoError(t, err)
	var mu sync.Mutex
	failed := 0
	core, _ := observer.New(zap.InfoLevel)
	l := New(Options{Logger: zap.New(core), Sinks: []Sink{s}, OnFailed: func(string, error) {
		mu.Lock()
		defer mu.Unlock()
		failed++
	}})
	defer func() { _ = l.Close() }()
	s.(*fileSink).f.Close()
	s.(*fileSink).f = full
	require.NoError(t, errors.Join(os.Remove(path), os.Symlink("/dev/full", path)))
	if err := l.RecordDurably(t.Context(), accepted()); err == nil {
		t.Fatal("an event was kept on a full disk")
	}
	mu.Lock()
	if failed != 1 {
		t.Errorf("%d alerts", failed)
	}
	mu.Unlock()
	// There is room again.
	require.NoError(t, os.Remove(path))
	assert.NoError(t, l.Healthy(t.Context()), "still broken")
	assert.NoError(t, l.RecordDurably(t.Context(), accepted()))
	if got := len(lines(t, path)); got != 1 {
		t.Errorf("%d events", got)
	}
}

// blockingSink is a sink that waits.
type blockingSink struct{ release chan struct{} }

func (s blockingSink) Name() string         { return "stuck" }
func (s blockingSink) Write([][]byte) error { <-s.release; return nil }
func (s blockingSink) Close() error         { return nil }

func TestSlowSinkDoesNotBlockAndIsBounded(t *testing.T) {
	s := blockingSink{make(chan struct{})}
	var mu sync.Mutex
	var first error
	core, _ := observer.New(zap.ErrorLevel)
	l := New(Options{Logger: zap.New(core), Sinks: []Sink{s}, OnFailed: func(_ string, err error) {
		mu.Lock()
		defer mu.Unlock()
		if first == nil {
			first = err
		}
	}})
	for range maxBacklog + 2*maxBatch + 1 {
		l.Record(accepted())
	}
	mu.Lock()
	assert.ErrorContains(t, first, "the queue is full")
	mu.Unlock()
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	if err := l.RecordDurably(ctx, accepted()); err == nil {
		t.Error("kept")
	}
	close(s.release)
	assert.NoError(t, l.Close())
	if err := l.RecordDurably(t.Context(), accepted()); err == nil {
		t.Error("kept after the end")
	}
}

func TestDatabaseGetsEveryEvent(t *testing.T) {
	u := leasetest.ServiceURL(t, "FENCERIDER_TEST_COUCHDB_URL")
	db := strings.ReplaceAll(leaseclient.NewID("audit"), "_", "-")
	l, _ := newLog(t, nil, OpenCouch(client.New(u, client.Options{}), db))
	for i := range 250 {
		e := accepted()
		e.RequestID = fmt.Sprint("request_", i)
		l.Record(e)
	}
	require.NoError(t, l.RecordDurably(t.Context(), Event{EventType: TypeRevoke, Code: leaseclient.CodeRevoked, Reason: "it is so"}))
	res, err := http.Get(u.String() + "/" + db + "/_all_docs?include_docs=true")
	require.NoError(t, err)
	defer res.Body.Close()
	b, err := io.ReadAll(res.Body)
	require.NoError(t, err)
	var all struct {
		Rows []struct{ Doc Event }
	}
	if err := json.Unmarshal(b, &all); err != nil || len(all.Rows) != 251 {
		t.Fatalf("%d documents, %v: %.300s", len(all.Rows), err, b)
	}
	seen := map[string]bool{}
	for _, r := range all.Rows {
		seen[r.Doc.RequestID] = true
	}
	if len(seen) != 251 || all.Rows[0].Doc.RequestID != "request_0" {
		t.Errorf("%d different events, the first is %q", len(seen), all.Rows[0].Doc.RequestID)
	}
}

func TestUnreachableDatabaseIsAnError(t *testing.T) {
	u := &url.URL{Scheme: "http", Host: "127.0.0.1:1", User: url.UserPassword("u", "hunter2")}
	l, logs := newLog(t, nil, OpenCouch(client.New(u, client.Options{}), "audit"))
	err := l.RecordDurably(t.Context(), accepted())
	if assert.Error(t, err) {
		assert.NotContains(t, err.Error(), "hunter2", "%v", err)
	}
	err = l.Healthy(t.Context())
	assert.Error(t, err)
	assert.NotErrorIs(t, err, context.Canceled)
	for _, e := range logs.All() {
		if strings.Contains(fmt.Sprint(e.ContextMap()), "hunter2") {
			t.Errorf("the log shows a password: %v", e.ContextMap())
		}
	}
}

func TestReasonOfAnyEventIsMasked(t *testing.T) {
	path := filepath.Join(t.TempDir(), "audit")
	file, err := OpenFile(FileOptions{Path: path})
	require.NoError(t, err)
	l, logs := newLog(t, time.Now, file)
	e := Event{EventType: TypeKey, Code: leaseclient.CodeKeyRevoked, PrincipalClass: ClassOperator, Reason: "leaked: star_sk_v1_key_1_opensesame"}

	require.NoError(t, l.RecordDurably(t.Context(), e))

	assert.Equal(t, "leaked: star_sk_v1_***", lines(t, path)[0].Reason)
	assert.NotContains(t, fmt.Sprint(logs.All()[0].ContextMap()), "opensesame")
}
