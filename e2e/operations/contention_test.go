package operations

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"

	"github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

// TestReplicasShareALeaseThatComesWithWrites: with this idle time, only the other replica's wait ends a lease.
func TestReplicasShareALeaseThatComesWithWrites(t *testing.T) {
	t.Parallel()
	const rounds = 15
	w := harness.NewWorld(t)
	var wg sync.WaitGroup
	for n, s := range []*harness.Sidecar{harness.StartWithPool(w, "FENCERIDER_LEND_IDLE=5m"), harness.StartWithPool(w, "FENCERIDER_LEND_IDLE=5m")} {
		worker := s.Worker()
		u := w.WorkerAMQP()
		u.Host = s.AMQP
		conn, err := amqp091.Dial(u.String())
		require.NoError(t, err)
		t.Cleanup(func() { _ = conn.Close() })
		tx, err := conn.Channel()
		require.NoError(t, err)
		require.NoError(t, tx.Tx())
		publish := func() error {
			return tx.Publish("", w.Queue, false, false, amqp091.Publishing{Body: []byte("in a transaction")})
		}
		wg.Go(func() {
			for i := range rounds {
				a, err := s.Put(fmt.Sprint(n, "-", i), `{"target":"common"}`)
				assert.True(t, err == nil && a.Code == 201, "%v: %+v", err, a)
				worker.MustPublish("message")
				assert.NoError(t, errors.Join(publish(), publish(), tx.TxCommit()))
			}
		})
	}
	wg.Wait()
	assert.Len(t, w.Changes(), 2*rounds)
	assert.Len(t, w.DrainQueue(), 2*3*rounds)
}

func TestJobThatWaitsForItsCallerIsReported(t *testing.T) {
	t.Parallel()
	const policy = `{version: 2, defaults: {tenant_id: t, program_id: p, target_namespace: n, actor_name: ACTOR},
couch: {rules: [{database: DATABASE, identity: {target_id: "{doc.order}"}, locks: shared}]},
rabbit: {unmatched: pass, rules: [RULE], acks: [{queue: "*", identity: {target_id: "{body.order}"}, acquire: on_delivery}]}}`
	for name, c := range map[string]struct{ rule, says string }{
		"stamped":   {`{exchange: "", identity: {target_id: "{body.order}"}}`, "the job that called this one holds the key"},
		"unstamped": {``, "the job that called this one probably holds the key"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			w := queueWorld(t)
			prices := w.Queue + "-prices"
			_, err := w.Channel.QueueDeclare(prices, true, false, false, false, nil)
			require.NoError(t, err)
			t.Cleanup(func() { _, _ = w.Channel.QueueDelete(prices, false, false, false) })
			serve := func(actor, queue string) (*harness.Sidecar, *amqp091.Channel, <-chan amqp091.Delivery) {
				w.Policy = filepath.Join(t.TempDir(), "policy.yaml")
				text := strings.NewReplacer("ACTOR", actor, "DATABASE", w.DB, "RULE", c.rule).Replace(policy)
				require.NoError(t, os.WriteFile(w.Policy, []byte(text), 0o600))
				s := w.Start("guarded")
				s.WaitReady()
				ch := s.Worker().Channel
				jobs, err := ch.Consume(queue, "", false, false, false, false, nil)
				require.NoError(t, err)
				return s, ch, jobs
			}
			call := amqp091.Publishing{Body: []byte(`{"order":"order-7"}`), ReplyTo: "replies"}
			caller, callerChannel, orders := serve("default", w.Queue)
			require.NoError(t, w.Channel.Publish("", w.Queue, false, false, call))
			harness.Receive(t, "the calling job", orders)
			caller.MustPut("by-caller", string(call.Body))

			called, _, _ := serve("default", prices)
			require.NoError(t, callerChannel.Publish("", prices, false, false, call))
			harness.WaitForCommandOutput(called, "status", c.says)
			harness.WaitForCommandOutput(caller, "why order-7", "1 job from "+prices+": "+c.says, "its own actor_name")
			leasetest.Eventually(t, "the log names the wait", func() bool {
				return strings.Contains(called.Logs(), "a job is blocked because the job that called it holds the lease")
			})

			// The advice helps while the caller still runs, also for the caller's document.
			called.Stop()
			called, _, calls := serve("prices", prices)
			harness.Receive(t, "the called job", calls)
			called.MustPut("by-caller", fmt.Sprintf(`{"order":"order-7","_rev":%q}`, w.Get("by-caller")["_rev"]))
			caller.MustPut("by-caller", fmt.Sprintf(`{"order":"order-7","_rev":%q}`, w.Get("by-caller")["_rev"]))
		})
	}
}
