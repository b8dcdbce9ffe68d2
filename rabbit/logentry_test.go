package rabbit

import (
	"errors"
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"

	"github.com/starintel/fencerider/fence/acquire"
	"github.com/starintel/fencerider/fence/jobs"
	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/rabbit/dispatch"
)

func TestRequeueIsLoggedWithItsReasonOnce(t *testing.T) {
	core, logs := observer.New(zap.InfoLevel)
	revoked := &leaseclient.Error{Code: leaseclient.CodeLost, Err: acquire.ErrRevokedOrForceReleased, Detail: "an operator has taken this lease away"}
	held := &leaseclient.Error{Code: leaseclient.CodeConflict, Detail: "somebody else holds the target"}

	for _, cause := range []error{errors.Join(revoked, jobs.ErrNeedsOtherReplica), held} {
		logEntry(zap.New(core), dispatch.LogEntry{Text: "its lease cannot be acquired", Queue: "jobs", Cause: cause})
	}

	lines := logs.All()
	require.Len(t, lines, 2)
	assert.Equal(t, zap.InfoLevel, lines[0].Level, "a revocation is no warning")
	assert.Equal(t, zap.WarnLevel, lines[1].Level)
	for i, reason := range []string{"an operator", held.Detail} {
		text := fmt.Sprint(lines[i].Message, lines[i].ContextMap())
		assert.Equal(t, 1, strings.Count(text, reason), text)
	}
}
