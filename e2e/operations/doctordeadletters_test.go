package operations

import (
	"bufio"
	"io"
	"net"
	"path/filepath"
	"testing"

	"github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/leaseclient/leasetest"
	"github.com/starintel/fencerider/rabbit/wire"
)

func TestDoctorCountsDeadLettersWithoutTheManagementAPI(t *testing.T) {
	t.Parallel()
	w := harness.NewWorld(t)
	dead, policy := w.Queue+".dead", filepath.Join(t.TempDir(), "policy.yaml")
	harness.MustWrite(t, policy, "{version: 2, rabbit: {acks: [{queue: "+w.Queue+", key: id}]}}")
	check, settings := "rabbitmq: dead letters in "+dead, []string{"FENCERIDER_POLICY_FILE=" + policy}

	by, _ := harness.Doctor(w, settings)
	assert.NotContains(t, by, check, "without a queue of dead letters")
	harness.AssertFinding(t, by, "rabbitmq: rights", "ok", "", "")

	_, err := w.Channel.QueueDeclare(dead, true, false, false, false, nil)
	require.NoError(t, err)
	t.Cleanup(func() { _, _ = w.Channel.QueueDelete(dead, false, false, false) })
	for range 2 {
		require.NoError(t, w.Channel.Publish("", dead, false, false, amqp091.Publishing{}))
	}
	leasetest.Eventually(t, "the queue has both", func() bool {
		q, err := w.Channel.QueueDeclarePassive(dead, true, false, false, false, nil)
		return err == nil && q.Messages == 2
	})

	by, _ = harness.Doctor(w, settings)
	harness.AssertFinding(t, by, check, "warning", "2 messages", "dead-letters list "+w.Queue)
	harness.AssertFinding(t, by, check, "warning", "2 messages", "dead-letters resend "+w.Queue)
}

// RabbitMQ refuses such a declaration from 4.2.6 on, and no earlier version does. So a link gives the broker's answer.
func TestDoctorSaysThatItMayNotCountDeadLetters(t *testing.T) {
	t.Parallel()
	w := harness.NewWorld(t)
	dead, policy := w.Queue+".dead", filepath.Join(t.TempDir(), "policy.yaml")
	harness.MustWrite(t, policy, "{version: 2, rabbit: {acks: [{queue: "+w.Queue+", key: id}]}}")
	refusing := *w.AMQP
	refusing.Host = refuseMissingQueues(t, w.AMQP.Host)

	by, _ := harness.Doctor(w, []string{"FENCERIDER_POLICY_FILE=" + policy, "FENCERIDER_AMQP_URL=" + refusing.String()})

	harness.AssertFinding(t, by, "rabbitmq: dead letters in "+dead, "not checked", "lacks permission to check", "--rabbitmq-management-url")
}

// refuseMissingQueues returns a link to a broker that turns each close of a channel into the refusal of a permission.
func refuseMissingQueues(t *testing.T, broker string) (address string) {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	t.Cleanup(func() { _ = listener.Close() })
	relay := func(client, server net.Conn) {
		defer client.Close()
		for reader := bufio.NewReader(server); ; {
			f, err := wire.ReadFrame(reader, 1<<20)
			if err != nil {
				return
			}
			if f.Method() == wire.ChannelClose {
				f = wire.Close{Code: amqp091.AccessRefused}.Append(nil, f.Channel(), wire.ChannelClose)
			}
			_, _ = client.Write(f)
		}
	}
	go func() {
		for client, err := listener.Accept(); err == nil; client, err = listener.Accept() {
			if server, err := net.Dial("tcp", broker); err == nil {
				go func() { _, _ = io.Copy(server, client); _ = server.Close() }()
				go relay(client, server)
			}
		}
	}()
	return listener.Addr().String()
}
