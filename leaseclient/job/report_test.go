package job

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestFailureHasTheTypeAndTheFirstLine(t *testing.T) {
	missing := &fs.PathError{Op: "open", Path: "a", Err: fs.ErrNotExist}
	for want, err := range map[string]error{
		"error|first":                              errors.New("\nfirst\r\nsecond"),
		"fs.PathError|load: " + missing.Error():    fmt.Errorf("load: %w", missing),
		"fs.PathError|":                            (*fs.PathError)(nil),
		"error|" + strings.Repeat("ü", 95) + "...": errors.New(strings.Repeat("ü", 500)),
	} {
		f := failureOf("lease", err)
		assert.Equal(t, want, f.Type+"|"+f.Message)
	}
}

// reported returns the types of the failures that wait for the sidecar.
func reported(l *listener) (types []string) {
	for len(l.reports) > 0 {
		said := <-l.reports
		types = append(types, said.Failed.Type)
	}
	return types
}

func TestErrorIsReportedOnlyWithHeldLeaseAndSidecarSupport(t *testing.T) {
	l := testListener()
	t.Cleanup(func() { l.handle(event{Event: "snapshot"}) })
	fails := func(takesErrors, lost bool, err error) []string {
		l.handle(event{Event: "snapshot", TakesErrors: takesErrors})
		lease := NewTestLease(1)
		ctx, done := Context(t.Context(), lease.Headers)
		if lost {
			lease.Lose("revoked")
		}
		done()
		ReportError(ctx, err)
		return reported(l)
	}

	assert.Equal(t, []string{"error"}, fails(true, false, errors.New("boom")))
	assert.Empty(t, fails(true, false, nil))
	assert.Empty(t, fails(true, true, context.Canceled))
	assert.Empty(t, fails(false, false, errors.New("boom")))
}

func TestLeaseRequestsAreSentBeforeErrorReports(t *testing.T) {
	l := newListener()
	l.handle(event{Event: "snapshot", TakesErrors: true})
	for range maxRemembered {
		l.report(failure{})
	}
	l.send(request{Ack: "lost"})
	worker, sidecar := net.Pipe()
	defer sidecar.Close()
	require.NoError(t, sidecar.SetDeadline(time.Now().Add(time.Minute)))

	go l.write(worker, t.Context().Done())

	lines := bufio.NewScanner(sidecar)
	require.True(t, lines.Scan())
	assert.JSONEq(t, `{"ack":"lost"}`, lines.Text())
	for range maxWaitingReports {
		require.True(t, lines.Scan())
		require.Contains(t, lines.Text(), "failed")
	}
	assert.Empty(t, l.reports, "the further reports are dropped")
}

func TestLongestReportFitsTheSidecarLineLimit(t *testing.T) {
	l := newListener()
	l.handle(event{Event: "snapshot", TakesErrors: true})
	worker, sidecar := net.Pipe()
	defer sidecar.Close()
	go l.write(worker, t.Context().Done())

	for _, character := range []string{"<", "\x01", "\u2028", `"`, "\xff"} {
		l.report(failureOf(strings.Repeat("l", 256), errors.New("a"+strings.Repeat(character, 1000)+"a")))
		said, err := bufio.NewReader(sidecar).ReadString('\n')
		require.NoError(t, err)
		assert.Less(t, len(said), 1024)
	}
}
