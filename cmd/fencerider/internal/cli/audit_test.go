package cli

import (
	"bytes"
	"context"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/leaseclient/leasetest"
)

// sharedBuffer is a buffer that a command writes to while the test reads it.
type sharedBuffer struct {
	mu sync.Mutex
	b  bytes.Buffer
}

func (s *sharedBuffer) Write(p []byte) (int, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.b.Write(p)
}
func (s *sharedBuffer) String() string { s.mu.Lock(); defer s.mu.Unlock(); return s.b.String() }

func TestKeyIsRotatedAndItsAuditFound(t *testing.T) {
	env, _, events := keyEnviron(t)
	id, _ := makeKey(t, env, "scheduler", "--may", "targets:read", "--allow", "*:*:*:*")
	code, out, errs := exec(t, env, "key", "rotate", id, "--overlap", "1h")
	require.Equal(t, exitOK, code, "%s %s", out, errs)
	require.True(t, strings.HasPrefix(out, "star_sk_v1_key_"), "%q has the wrong beginning: %s", out, errs)
	require.Contains(t, errs, id+" counts until ", out)
	second := strings.TrimSpace(out)[len("star_sk_v1_"):]
	second = second[:strings.LastIndexByte(second, '_')]
	code, _, errs = exec(t, env, "key", "rotate", second, "--overlap", "0")
	assert.Equal(t, exitOK, code, errs)
	assert.Contains(t, errs, "is no longer valid")
	_, out, _ = exec(t, env, "key", "list")
	assert.Equal(t, 3, strings.Count(out, "scheduler"), out)
	assert.Equal(t, 1, strings.Count(out, " until "), out)
	assert.Equal(t, 1, strings.Count(out, " revoked "), out)
	assert.Equal(t, 1, strings.Count(out, " active "), out)
	for args, want := range map[string]string{"": "expected exactly one argument, an API key ID", "key_none": "no API key has that ID", second: "is revoked", id + " --overlap -1s": "overlap"} {
		code, out, errs := exec(t, env, append([]string{"key", "rotate"}, strings.Fields(args)...)...)
		assert.Equal(t, exitUsage, code, "%s: %s %s", args, out, errs)
		assert.Contains(t, errs, want, "%s: %s", args, out)
		assert.Empty(t, out, "%s: %s", args, errs)
	}

	code, out, errs = exec(t, env, "audit", "search", "--type", "key", "--code", "key_revoked", "--since", "1h")
	assert.Equal(t, exitOK, code, "%s %s", out, errs)
	assert.Equal(t, 2, strings.Count(out, "\n"), "%s %s", out, errs)
	assert.Contains(t, out, " key key_revoked principal=scheduler reason=\"rotated, ", errs)
	code, out, _ = exec(t, env, "audit", "search", "--json", "--text", id)
	assert.Equal(t, exitOK, code, out)
	assert.True(t, strings.HasPrefix(out, `{"event_type":"target_lease_key"`), "%q has the wrong beginning", out)
	code, out, errs = exec(t, env, "audit", "search", "--lease", "lease_none")
	assert.Equal(t, exitFailure, code, "%s %s", out, errs)
	assert.Empty(t, out, errs)
	assert.Empty(t, errs, out)
	code, out, _ = exec(t, env, "audit", "tail", "-n", "2")
	assert.Equal(t, exitOK, code, out)
	assert.Equal(t, 2, strings.Count(out, "\n"), out)
	require.NoError(t, os.WriteFile(events, []byte(readFile(t, events)+"{broken\n"), 0o600))
	code, _, errs = exec(t, env, "audit", "search")
	assert.Equal(t, exitOK, code, errs)
	assert.Contains(t, errs, "audit.log:6 is not a valid audit event")
	assert.Contains(t, errs, "skipped 1 lines that are not valid audit events")
	for args, want := range map[string]string{
		"search --since tomorrow": "--since must be", "search --since 1h --until 2h": "--since is after --until", "tail -n -1": "--lines must be", "tail extra": "extra",
		"search --since -1h": "--since must be", "search --type revok": "must be one of acquire, ", "tail --type lease": "must be one of",
	} {
		code, _, errs := exec(t, env, append([]string{"audit"}, strings.Fields(args)...)...)
		assert.Equal(t, exitUsage, code, "%s: %s", args, errs)
		assert.Contains(t, errs, want, args)
	}
	code, _, errs = exec(t, nil, "audit", "search")
	assert.Equal(t, exitUsage, code, errs)
	assert.Contains(t, errs, "AUDIT_FILE")
	// That nothing could be read is not that nothing was found.
	code, _, errs = exec(t, []string{"FENCERIDER_AUDIT_FILE=" + events + ".none"}, "audit", "search")
	assert.Equal(t, exitUnavailable, code, errs)
	assert.Contains(t, errs, "does not exist")
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	var said strings.Builder
	code = execute(ctx, []string{"audit", "search"}, env, &said, &said)
	assert.Equal(t, exitInterrupted, code)
	assert.Contains(t, said.String(), "interrupted")
}

func TestTailFollowsUntilItIsInterrupted(t *testing.T) {
	env := []string{"FENCERIDER_AUDIT_FILE=" + filepath.Join(t.TempDir(), "audit.log")}
	keys, _, _ := keyEnviron(t)
	both := append(keys[:2:2], env...)
	ctx, cancel := context.WithCancel(t.Context())
	out, errs, done := &sharedBuffer{}, &sharedBuffer{}, make(chan int, 1)
	// The file is not there yet.
	go func() { done <- execute(ctx, []string{"audit", "tail", "-f"}, env, out, errs) }()
	t.Cleanup(func() { t.Logf("output: %s%s", out, errs) })
	for _, principal := range []string{"a", "b"} {
		id, _ := makeKey(t, both, principal)
		leasetest.Eventually(t, "key "+id+" is shown", func() bool { return strings.Contains(out.String(), "principal="+principal) })
	}
	cancel()
	code := <-done
	assert.Equal(t, exitOK, code, "%s %s", out, errs)
	assert.Equal(t, 2, strings.Count(out.String(), "\n"), "%s %s", out, errs)
}
