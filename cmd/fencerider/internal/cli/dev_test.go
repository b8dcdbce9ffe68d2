package cli

import (
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/cmd/fencerider/internal/dev"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

func TestDevUsesCeleryCommandBroker(t *testing.T) {
	t.Parallel()
	server := leasetest.ServiceURL(t, "FENCERIDER_TEST_AMQP_URL")
	broker := server.User.String() + "@" + server.Host
	for _, c := range []struct{ given, command, want string }{
		{"CELERY_BROKER=amqp://MQ/second BROKER_URL=amqp://MQ/first", "celery worker", "first"},
		{"BROKER_URL=librabbitmq://MQ/first", "celery worker", "first"},
		{"CELERY_BROKER=pyamqp://MQ/second", "celery worker", "second"},
		{"AMQP_URL=amqp://MQ/usual BROKER_URL=amqp://MQ/first", "celery worker", "usual"},
		{"BROKER_URL=amqp://MQ/first", "./worker", "last"},
	} {
		environ := strings.Fields(strings.ReplaceAll("CELERY_BROKER_URL=librabbitmq://MQ/last "+c.given, "//MQ", "//"+broker))
		console := dev.NewConsole(t.Output(), time.Now)

		servers, err := chooseServers(t.Context(), console, environ, strings.Fields(c.command))

		require.NoError(t, err, c.given)
		assert.Equal(t, []string{"FENCERIDER_AMQP_URL=amqp://" + broker + "/" + c.want}, servers.settings(), c.given)
	}
}

func TestDevContinuesIfCeleryBrokerIsUnusable(t *testing.T) {
	t.Parallel()
	down := leasetest.NewLink(t, "")
	down.SetDown(true)
	command := []string{"celery", "worker"}
	for address, exitAlone := range map[string]int{
		"amqp://":                         exitUsage,
		"pyamqp://u:hunter2@//":           exitUsage,
		"amqplib://u:hunter2@mq":          exitUsage,
		"amqp://u:hunter2%@mq":            exitUsage,
		"amqp://u:hunter2@" + down.Addr(): exitUnavailable,
	} {
		var output strings.Builder
		console := dev.NewConsole(&output, time.Now)
		environ := []string{"BROKER_URL=" + address}

		_, err := chooseServers(t.Context(), console, environ, command)
		assert.Equal(t, exitAlone, exitCode(err), "%s as the only server", address)

		_, err = chooseServers(t.Context(), console, append(environ, "CELERY_BROKER_URL=amqp://other"), command)
		require.NoError(t, err, address)
		assert.Regexp(t, "may run without leases: .*BROKER_URL", output.String())
		assert.NotContains(t, output.String(), "hunter2")
	}
}
