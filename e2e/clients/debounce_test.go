package clients

import (
	"fmt"
	"net/http"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

// The first run has read the order, and meets its fate while its write is held. A second replica has a burst of jobs by then.
func TestEachDebouncedJobIsFollowedByAttemptWithItsData(t *testing.T) {
	t.Parallel()
	const burst = 10
	for _, fate := range []string{"success", "failure", "revocation", "kill"} {
		for _, title := range []string{"old", "new"} {
			t.Run(fate+"/"+title, func(t *testing.T) {
				t.Parallel()
				x := example{World: harness.NewWorld(t), key: "order_id"}
				x.worker = queueWorker{command: []string{harness.Python, "../orders/reindex.py"}, env: harness.LibraryPaths(t)}
				policy := x.rightPolicy()
				if fate == "failure" {
					policy = fmt.Sprintf(policyWithKeys, x.Queue, x.key, "absent")
				}
				order := x.Direct(http.MethodPut, "/a", `{"title":"old"}`, http.StatusCreated)
				x.send("a")
				s := x.sidecar(policy)
				write := delayFirstWrite(t, s.Couch)
				worker, first := beginWorker(x.World, &harness.Sidecar{Couch: write.address, AMQP: s.AMQP}, x.worker)
				require.True(t, harness.WaitForSignal(write.reached), "the first run does not write")

				if title == "new" {
					order = x.Direct(http.MethodPut, fmt.Sprint("/a?rev=", order.JSON()["rev"]), `{"title":"new"}`, http.StatusCreated)
				}
				for range burst {
					x.send("a")
				}
				_, second := beginWorker(x.World, x.sidecar(x.rightPolicy()), x.worker)
				leasetest.Eventually(t, "the second replica has a job", func() bool { return x.QueueDepth(x.Queue) < burst })
				switch fate {
				case "revocation":
					x.InvalidateLease(keyOfDefaults(t, "a"), leaseclient.StateRevoked)
					s.WaitForOutput(second, "indexed a")
				case "kill":
					require.NoError(t, worker.Process.Kill())
					s.WaitForOutput(second, "indexed a")
				}
				close(write.resume)

				said := func(text string) int { return strings.Count(first.String()+second.String(), text) }
				leasetest.Eventually(t, "all jobs have ended", func() bool {
					return said("indexed a")+said("skipped a")+said("gave up a: policy_denied") == burst+1
				})
				entry := x.Get("index:a")
				assert.Equal(t, order.JSON()["rev"], entry["source_rev"])
				assert.Equal(t, "["+title+"]", fmt.Sprint(entry["words"]))
				builds := 1
				if fate == "success" && title == "new" {
					builds = 2
				}
				assert.Equal(t, builds, said("indexed a"), "runs that have done the work")
			})
		}
	}
}
