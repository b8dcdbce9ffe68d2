package cli

import (
	"io"
	"strings"
	"testing"
	"time"

	"github.com/spf13/cobra"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/cmd/fencerider/internal/setup/rabbitmq"
)

func TestEmptyOrAmbiguousSelectionIsAUsageError(t *testing.T) {
	for flags, want := range map[string]string{
		"--id=":                        "--id is empty",
		"--since=":                     "--since must not be empty",
		"--until=":                     "--until must not be empty",
		"--kind=":                      "--kind must not be empty",
		"--error=":                     "--error must not be empty",
		"--dead-queue=":                "--dead-queue: ",
		"--dead-queue=jobs":            "QUEUE must be the job queue",
		"--id=a --kind=b":              "--id cannot be combined with",
		"--kind=a --kind=b":            "takes only one value",
		"--since=1h --until=2h":        "--since is after --until",
		"--until=0001-01-01T00:00:00Z": "before 1970",
	} {
		var said strings.Builder

		code := execute(t.Context(), strings.Fields("dead-letters resend jobs "+flags), []string{"RABBITMQCTL=false"}, &said, &said)

		assert.Equal(t, 2, code, flags)
		assert.Contains(t, said.String(), want, flags)
	}
}

func TestDeadLetterTimeNeedsZoneUnlessLocalIsUTC(t *testing.T) {
	cmd := &cobra.Command{}
	cmd.SetErr(io.Discard)
	now := time.Date(2026, 1, 1, 12, 0, 0, 0, time.UTC)
	elsewhere := now.In(time.FixedZone("", 3600))

	_, err := parseDeadLetterTime(cmd, "--since", "2026-01-01 10:00", elsewhere)
	require.ErrorContains(t, err, "end the time with Z")

	for text, now := range map[string]time.Time{"2026-01-01 10:00": now, "2026-01-01 10:00Z": elsewhere, "2h": elsewhere} {
		at, err := parseDeadLetterTime(cmd, "--since", text, now)
		require.NoError(t, err, text)
		assert.Equal(t, "10:00", at.UTC().Format("15:04"), text)
	}
}

func TestFlagOrRabbitmqctlOverridesManagementURLFromEnv(t *testing.T) {
	shell := []string{"DEAD_LETTERS_API=http://ada:word@broker:15672", "RABBITMQCTL="}

	at, err := (&brokerFlags{environ: shell}).managementURL()

	require.NoError(t, err)
	assert.Equal(t, "ada:word", at.User.String())
	for _, f := range []brokerFlags{{environ: shell, rabbitmqctl: "ctl"}, {environ: shell, user: "bob"}, {environ: []string{shell[0], "RABBITMQCTL=ctl"}}} {
		assert.False(t, f.hasManagement(), f)
	}
}

func TestCronJobWithoutAPasswordKeepsItsRabbitmqctl(t *testing.T) {
	cron := brokerFlags{environ: []string{"DEAD_LETTERS_API=http://ada@broker:15672", "RABBITMQCTL="}}

	assert.False(t, cron.hasManagement())
	assert.ErrorContains(t, cron.withPasswordAdvice(rabbitmq.ErrCtlUnavailable), "pass --rabbitmq-password-file")

	cron.passwordFile = "password"
	assert.True(t, cron.hasManagement(), "with a password")
}

func TestExplicitRabbitmqctlGetsNoPasswordAdvice(t *testing.T) {
	cron := brokerFlags{environ: []string{"DEAD_LETTERS_API=http://ada@broker:15672", "RABBITMQCTL=ssh broker rabbitmqctl"}}

	assert.Equal(t, rabbitmq.ErrCtlUnavailable, cron.withPasswordAdvice(rabbitmq.ErrCtlUnavailable))
}
