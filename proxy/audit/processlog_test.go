package audit

import (
	"context"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.uber.org/zap/zaptest/observer"
)

// fullQueue drops every line.
type fullQueue struct{ lines *observer.ObservedLogs }

func (fullQueue) Urgently(_ context.Context, log func()) error {
	log()
	return nil
}

func (q fullQueue) Dropped() uint64 { return uint64(q.lines.Len()) }

func TestDroppedLineIsNoDurableRecord(t *testing.T) {
	record := func(sinks ...Sink) error {
		l, lines := newLog(t, nil, sinks...)
		l.opts.LogQueue = fullQueue{lines}
		return l.RecordDurably(t.Context(), accepted())
	}
	file, err := OpenFile(FileOptions{Path: filepath.Join(t.TempDir(), "audit.log"), MaxBytes: 1 << 20, Keep: 1})
	require.NoError(t, err)

	assert.ErrorContains(t, record(), "its queue is full")
	assert.NoError(t, record(file), "the file has the event")
}
