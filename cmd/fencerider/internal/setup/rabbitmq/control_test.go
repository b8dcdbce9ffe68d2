package rabbitmq

import (
	"os/exec"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestControlRunsWhatAShellRuns(t *testing.T) {
	dir := t.TempDir()
	write := exec.Command("sh", "-ec", `echo 'echo "$@"' >bare; printf '#!/bin/sh\necho "$@"' >script; chmod +x bare script`)
	write.Dir = dir
	require.NoError(t, write.Run())

	for _, program := range []string{"echo", dir + "/script", dir + "/bare"} {
		output, err := Control{Line: program + " -q"}.command(t.Context(), "status").Output()

		require.NoError(t, err, program)
		assert.Equal(t, "-q status\n", string(output), program)
	}
}

func TestArgumentsPassTheShellBehindSSH(t *testing.T) {
	dir := t.TempDir()
	write := exec.Command("sh", "-ec", `printf '#!/bin/sh\nshift; exec sh -c "$*"' >ssh; chmod +x ssh`)
	write.Dir = dir
	require.NoError(t, write.Run())
	const program = `<<1,2>> = 'it''s', "^a\\.b$|$HOME".`

	output, err := Control{Line: dir + "/ssh host printf %s"}.command(t.Context(), program).Output()

	require.NoError(t, err)
	assert.Equal(t, program, string(output))
}
