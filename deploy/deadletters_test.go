package deploy

import (
	"crypto/rand"
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/leaseclient/leasetest"
)

// The script only calls the binary. The packages setup/rabbitmq and deadletters test the rules.
func TestDeadLettersScriptRunsOnAHostWithOnlyItsFolderAndTheBinary(t *testing.T) {
	t.Parallel()
	services, address := leasetest.Service(t, "FENCERIDER_TEST_SERVICES_DIR"), leasetest.ServiceURL(t, "FENCERIDER_TEST_AMQP_URL")
	conn, err := amqp091.Dial(address.String())
	require.NoError(t, err)
	ch, err := conn.Channel()
	require.NoError(t, err)
	queue := "-" + rand.Text() + ` "jobs+(1` // a name that is no flag, and that needs quoting
	t.Cleanup(func() {
		_, _ = ch.QueueDelete(queue, false, false, false)
		_, _ = ch.QueueDelete(queue+".dead", false, false, false)
		_ = conn.Close()
	})
	_, err = ch.QueueDeclare(queue, true, false, false, false, nil)
	require.NoError(t, err)
	take := func() (job amqp091.Delivery) {
		leasetest.Eventually(t, "the queue has the job", func() (found bool) {
			job, found, err = ch.Get(queue, false)
			require.NoError(t, err)
			return found
		})
		return job
	}
	script := isolatedCopy(t, "rabbitmq/dead-letters.sh")
	run := func(command string, code int, env ...string) string {
		cmd := exec.Command(script, command, queue)
		cmd.Env = append(append(os.Environ(), "RABBITMQCTL=./services.sh ctl "+services), env...)
		output, _ := cmd.CombinedOutput()
		require.Equal(t, code, cmd.ProcessState.ExitCode(), "%s", output)
		return string(output)
	}

	assert.Contains(t, run("resent", 2), "resend")
	if _, err := exec.LookPath("fencerider"); err != nil {
		assert.Contains(t, run("keep", 1), "copy the binary")
	}
	// These are the tags of the other tests, whose packages are in Go's cache.
	output, err := exec.Command("go", "build", "-tags", "failpoint", "-o", filepath.Dir(script), "../cmd/fencerider").CombinedOutput()
	require.NoError(t, err, "%s", output)

	assert.Contains(t, run("keep", 1, "RABBITMQCTL=false"), "a command that can connect to a running RabbitMQ")
	assert.Contains(t, run("count", 1), "run `fencerider dead-letters keep` to create the dead-letter queue")
	run("keep", 0)
	require.NoError(t, ch.Publish("", queue, false, false, amqp091.Publishing{Body: []byte("job"), UserId: address.User.Username()}))
	require.NoError(t, take().Reject(false))
	leasetest.Eventually(t, "the job is dead-lettered", func() bool {
		dead, err := ch.QueueDeclarePassive(queue+".dead", true, false, false, false, nil)
		require.NoError(t, err)
		return dead.Messages == 1
	})

	// The script's virtual host is / unless VHOST is set, whatever the address names.
	withAddress := "FENCERIDER_AMQP_URL=amqp://" + address.Host + "/other"
	assert.Contains(t, run("count", 0, withAddress), "dead letters: 1")
	assert.Contains(t, run("resend", 2), "FENCERIDER_AMQP_URL")
	run("resend", 0, withAddress)

	assert.Equal(t, "job", string(take().Body))
}
