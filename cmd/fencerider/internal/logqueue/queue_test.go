package logqueue

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// slowReader takes each line after wait has returned.
type slowReader struct {
	wait func()
	got  bytes.Buffer
}

func (r *slowReader) Write(line []byte) (int, error) {
	r.wait()
	return r.got.Write(line)
}

func TestFullQueueDropsLinesAndSaysSo(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		reads := make(chan struct{})
		r := &slowReader{wait: func() { <-reads }}
		q := New(r)
		q.OnDropped(func(n uint64) { fmt.Fprintln(q, "dropped", n) })
		const fit = maxBytes / 1024
		var want []string
		for n := range fit + 7 {
			fmt.Fprintf(q, "%1023d\n", n)
			want = append(want, fmt.Sprint(n))
		}
		assert.EqualValues(t, 7, q.Dropped())
		require.ErrorIs(t, q.Sync(), context.DeadlineExceeded)

		close(reads)
		q.Close()

		assert.Equal(t, append(want[:fit], "dropped", "7"), strings.Fields(r.got.String()))
	})
}

func TestCloseWaitsOnlyForAReaderThatReads(t *testing.T) {
	for perLine, want := range map[time.Duration]time.Duration{
		30 * time.Millisecond:  3 * time.Second,
		700 * time.Millisecond: closeRounds * closeStall,
		time.Hour:              closeStall,
	} {
		synctest.Test(t, func(t *testing.T) {
			q, began := New(&slowReader{wait: func() { time.Sleep(perLine) }}), time.Now() // virtual time: a slow reader
			for range 100 {
				fmt.Fprintln(q, "line")
			}

			q.Close()

			assert.Equal(t, want, time.Since(began))
			time.Sleep(perLine) // virtual time: the last write ends
		})
	}
}

func TestSyncWriterWaitsOnceForAStalledReader(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r, w := io.Pipe()
		defer r.Close()
		q, began := New(w), time.Now()
		defer q.Close()

		for range 100 {
			fmt.Fprintln(SyncWriter{q}, "line")
		}

		assert.Equal(t, syncTimeout, time.Since(began))
	})
}

func TestUrgentLineOvertakesTheBacklogOfASlowReader(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := &slowReader{wait: func() { time.Sleep(time.Millisecond) }} // virtual time: a slow reader
		q, began := New(r), time.Now()
		for q.Dropped() == 0 {
			fmt.Fprintf(q, "%1023s\n", "old")
		}

		require.NoError(t, q.Urgently(t.Context(), func() {
			fmt.Fprintln(q, "first")
			fmt.Fprintln(q, "second")
		}))

		assert.Equal(t, 3*time.Millisecond, time.Since(began))
		q.Close()
		assert.Equal(t, []string{"old", "first", "second", "old"}, strings.Fields(r.got.String())[:4])
	})
}
