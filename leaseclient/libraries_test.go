package leaseclient_test

import (
	"context"
	"os/exec"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/leaseclient/leasetest"
)

// These tests need only their language. e2e/clients runs those that need Celery or pip.
func TestLibrariesForPythonAndNode(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct{ program, file string }{
		"errors":         {"python3", "python/tests/errors_test.py"},
		"errors in Node": {"node", "node/tests/errors_test.js"},
		"job":            {"python3", "python/tests/job_test.py"},
		"naming":         {"python3", "python/tests/naming_test.py"},
		"silence":        {"python3", "python/tests/silence_test.py"},
		"Node":           {"node", "node/tests/library_test.js"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			leasetest.RequireTool(t, c.program, "--version")
			ctx, cancel := context.WithTimeout(t.Context(), 3*time.Minute)
			defer cancel()
			cmd := exec.CommandContext(ctx, c.program, c.file)
			cmd.Env = append(cmd.Environ(), "PYTHONPATH=python", "PYTHONDONTWRITEBYTECODE=1")

			out, err := cmd.CombinedOutput()

			require.NoError(t, err, "%s", out)
		})
	}
}
