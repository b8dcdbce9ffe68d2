package rabbitmq

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestCtlRunsSameCommandsAsShell(t *testing.T) {
	dir := t.TempDir()
	write := exec.Command("sh", "-ec", `echo 'echo "$@"' >bare; printf '#!/bin/sh\necho "$@"' >script; chmod +x bare script`)
	write.Dir = dir
	require.NoError(t, write.Run())

	for _, program := range []string{"echo", dir + "/script", dir + "/bare"} {
		output, err := Ctl{Line: program + " -q"}.command(t.Context(), "status").Output()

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

	output, err := Ctl{Line: dir + "/ssh host printf %s"}.command(t.Context(), program).Output()

	require.NoError(t, err)
	assert.Equal(t, program, string(output))
}

func TestProgramPassesAShellThatTheCommandHides(t *testing.T) {
	dir := t.TempDir()
	for name, script := range map[string]string{
		"ctl":    `printf %s "$2" >"$(dirname "$0")/got"; echo finished,Lw==`,
		"remote": `cd "$(dirname "$0")"; exec sh -c "sh ctl $*"`,
		"bash":   `cd "$(dirname "$0")"; exec bash -c "sh ctl $*"`,
		// sudo -i puts a backslash before each special character, so its shell drops the ends of lines.
		"login": `exec sh "$(dirname "$0")/ctl" "$1" "$(printf %s "$2" | tr -d '\n')"`,
	} {
		require.NoError(t, os.WriteFile(dir+"/"+name, []byte(script), 0o600))
	}
	for _, way := range []string{"ctl", "remote", "bash", "login"} {
		_, err := Ctl{Line: "sh " + dir + "/" + way}.call(t.Context(), "/", query{queues: []string{"jobs"}}.step())
		require.NoError(t, err, way)

		got, err := os.ReadFile(dir + "/got")
		require.NoError(t, err)
		assert.Regexp(t, `^Terminal = group_leader\(\), .* end\.$`, string(got), way)
		assert.NotContains(t, string(got), "%%", "a comment would hide the rest of the line")
		require.NoError(t, os.Remove(dir+"/got"))
	}
	left, err := os.ReadDir(dir)
	require.NoError(t, err)
	assert.Len(t, left, 4, "no shell has taken a part of the program for a redirection")
}

func TestErrorOfRabbitmqctlHasItsReasonAndNoData(t *testing.T) {
	script := filepath.Join(t.TempDir(), "ctl")
	require.NoError(t, os.WriteFile(script, []byte("echo the node is down; echo policy,00ff,AAAA; exit 69"), 0o600))

	err := Ctl{Line: "sh " + script}.eval(t.Context(), ignore, "ok.")

	require.ErrorContains(t, err, "the node is down")
	assert.NotContains(t, err.Error(), "AAAA")
}

func TestFailureOfRabbitmqctlIsOneLineThatNamesTheAlternative(t *testing.T) {
	for script, reason := range map[string]string{
		`printf "Error: unable to perform an operation on node 'a@b'. Please see diagnostics information below.\n\nMost common\n" >&2; exit 69`: "node 'a@b';",
		`printf 'warning: locale\nError:\n{undef,\n  [x]}\n\nUsage\n' >&2; exit 70`:                                                             "): Error: {undef, [x]}.",
		`printf 'sudo: a terminal is required\nsudo: a password is required\n' >&2; exit 1`:                                                     "required sudo: a password",
		`exit 0`: "printed no result",
	} {
		path := filepath.Join(t.TempDir(), "ctl")
		require.NoError(t, os.WriteFile(path, []byte(script), 0o600))

		_, err := Ctl{Line: "sh " + path}.call(t.Context(), "/", "ok")

		require.ErrorContains(t, err, reason)
		assert.Regexp(t, `^.* pass --rabbitmq-management-url$`, err.Error())
	}
}

func TestProgramThatExceedsAnArgumentNamesTheLimit(t *testing.T) {
	t.Parallel()

	err := Ctl{Line: "true"}.eval(t.Context(), ignore, strings.Repeat("a", maxArgument))

	assert.ErrorContains(t, err, "must be under 120 KiB. Pass fewer queues")
}
