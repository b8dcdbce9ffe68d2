package deadletters

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.uber.org/zap"

	"github.com/starintel/fencerider/proxy/audit"
)

func TestAuditLogHasEventPerMessage(t *testing.T) {
	path := filepath.Join(t.TempDir(), "audit")
	file, err := audit.OpenFile(audit.FileOptions{Path: path, MaxBytes: 1 << 20, Keep: 1})
	require.NoError(t, err)
	log := audit.New(audit.Options{Logger: zap.NewNop(), Sinks: []audit.Sink{file}})
	a := &Audit{User: "ada", VHost: "/", Queue: "jobs"}
	a.Open = func() (*audit.Log, func(), error) { return log, func() { assert.NoError(t, log.Close()) }, nil }

	a.Record(Resend, []Message{{Name: "00ff", MessageID: "job-1"}, {Name: "11ee", Digest: "d1"}})
	a.Record(Drop, []Message{{Name: "22dd"}})

	written, err := os.ReadFile(path)
	require.NoError(t, err)
	events := strings.Split(strings.TrimSpace(string(written)), "\n")
	require.Len(t, events, 3)
	assert.Regexp(t, `"job_id":"job-1".*"principal_id":"ada".*"letter_resent".*letter 00ff \(id job-1\) of the queue jobs in /`, events[0])
	assert.Contains(t, events[1], `"job_id":"d1"`)
	assert.Contains(t, events[2], `"letter_dropped"`)
	assert.NoError(t, a.Close())
}

func TestFailedAuditLogCountsMissingEvents(t *testing.T) {
	a := &Audit{Open: func() (*audit.Log, func(), error) { return nil, nil, errors.New("permission denied") }}

	a.Record(Drop, make([]Message, 2))
	a.Record(Drop, make([]Message, 1))

	assert.ErrorContains(t, a.Close(),
		"the last 3 of these changes may be missing from the audit log, so save this output as a record: permission denied")
}
