package dev

import (
	"errors"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.uber.org/zap"

	"github.com/starintel/fencerider/leaseclient"
)

func TestConsolePrintsARefusalAsOneLine(t *testing.T) {
	var out strings.Builder
	log := NewConsole(&out, func() time.Time { return time.Time{} }).Logger(zap.WarnLevel)
	log.Info("sidecar runs")
	log.Info("refused a request", zap.String("adapter", "couch"), zap.String("document", "a\n\x1b"),
		zap.NamedError("cause", &leaseclient.Error{Code: leaseclient.CodeLost, Detail: "gone", Err: errors.New("raw")}))
	if want := "00:00:00 fencerider REFUSED  a request (document=a  ): lease_lost: gone\n"; out.String() != want {
		t.Errorf("%q, want %q", out.String(), want)
	}
}

func TestConsoleKeepsTheKeyOfALogger(t *testing.T) {
	var out strings.Builder
	log := NewConsole(&out, func() time.Time { return time.Time{} }).Logger(zap.WarnLevel)
	log.With(zap.String("command", "worker"), zap.String("target_id", "a")).Warn("the lease is late")
	require.Equal(t, "00:00:00 fencerider warn     the lease is late (target_id=a)\n", out.String())
}

func TestHomeThatOthersCanWriteIsRefused(t *testing.T) {
	t.Chdir(t.TempDir())
	h := Home("home")
	_, release, err := h.Claim()
	require.NoError(t, err)
	require.Len(t, h.Runs("run.lock"), 1)
	release()
	require.NoError(t, os.Chmod("home", 0o777))
	if _, _, err := h.Claim(); err == nil || h.Runs("run.lock") != nil {
		t.Error("a home that others can write is used")
	}
}

func TestConsolePrintsObservedAndDiscardedMessagesAtAnyLogLevel(t *testing.T) {
	var out strings.Builder
	log := NewConsole(&out, func() time.Time { return time.Time{} }).Logger(zap.WarnLevel)

	log.Debug("observed a job delivery")
	log.Info("discarded a message")

	require.Equal(t, "00:00:00 fencerider observed a job delivery\n00:00:00 fencerider discarded a message\n", out.String())
}
