package operations

import (
	"encoding/json"
	"fmt"
	"net/http"
	"os/exec"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

// startWithDroppedResults runs one job without a lease for each key, all at once. Each job has its write refused, and is acknowledged.
func startWithDroppedResults(w *harness.World, keys ...string) *harness.Sidecar {
	w.T.Helper()
	w.WithJobs("when: {header.task: tasks.ship}")
	s := w.Start("plain")
	s.WaitReady()
	_, jobs := harness.StartConsumer(s, w.Queue+"-jobs", len(keys))
	var last amqp091.Delivery
	for range keys {
		require.NoError(w.T, w.Channel.Publish("", w.Queue+"-jobs", false, false, amqp091.Publishing{Headers: amqp091.Table{"task": "tasks.refund"}}))
		last = harness.AwaitJob(w, jobs)
	}

	for _, key := range keys {
		require.Equal(w.T, http.StatusForbidden, harness.SendThrough(s, http.MethodPut, "/"+key, `{"target":"`+key+`"}`).Code)
	}
	require.NoError(w.T, last.Ack(true))
	return s
}

func TestDroppedResultsAreCountedAndFoundByTheirKeys(t *testing.T) {
	t.Parallel()
	w := harness.NewWorld(t)
	var orders []string
	for n := range 30 {
		orders = append(orders, fmt.Sprint("order-", n+1))
	}

	s := startWithDroppedResults(w, orders...)

	harness.WaitForCommandOutput(s, "status", ", ready; dropped results: 30", "order-11 ", "and 10 earlier results")
	code, text := s.RunCommand("status", "--json")
	assert.Zero(t, code, "the exit code")
	assert.Contains(t, text, `"lost_results_total":30`)
	harness.WaitForPageText(t, s, "dropped results: 30</a>")

	neighbour := w.Start("plain")
	harness.WaitForCommandOutput(neighbour, "sidecars", ", dropped results: 30")
	harness.WaitForCommandOutput(neighbour, "why order-30", "dropped results "+harness.ProcessLabel(s), "tasks.refund", "one of 30 jobs", "resend the job", "unless that has already been done")
	harness.WaitForCommandOutput(neighbour, "why order-1", "no earlier lease was found", "Some dropped results may be missing")

	stranger := w.Start("plain", "FENCERIDER_PRINCIPAL_ID=stranger")
	assert.NotContains(t, harness.WaitForCommandOutput(stranger, "why order-30", "dropped results another owner"), "tasks.refund")

	elsewhere := w.Start("plain", "FENCERIDER_LEASE_TENANT_ID=elsewhere")
	assert.NotContains(t, harness.WaitForCommandOutput(elsewhere, "sidecars --json", "lost_results"), "order-30")
	harness.WaitForCommandOutput(elsewhere, "why order-30", "found no lease holder, waiting jobs, unfinished writes or earlier leases")
}

func TestStatusOfAnEmptiedStoreSuggestsTheFix(t *testing.T) {
	t.Parallel()
	own := harness.NewStore(t)
	w := own.World()
	s := w.Start("plain")
	s.WaitReady()
	s.MustAcquire(`{"target_id":"x"}`)

	own.Do("FLUSHALL")
	code, text := s.RunCommand("status")

	assert.Equal(t, 3, code)
	advice := regexp.MustCompile("`fencerider (recover[^`]*)`").FindStringSubmatch(text)
	require.NotNil(t, advice, text)
	harness.WaitForPageText(t, s, advice[0])

	out, err := w.Command(nil, strings.Fields(advice[1])...).CombinedOutput()
	require.NoError(t, err, "%s", out)
	assert.NotContains(t, harness.WaitForCommandOutput(s, "status", ", ready"), advice[0])
}

func TestStatusShowsASlowStore(t *testing.T) {
	t.Parallel()
	const delay = 100 * time.Millisecond
	w := harness.NewWorld(t)
	link := leasetest.NewLink(t, w.Valkey.Host)
	store := *w.Valkey
	store.Host = link.Addr()
	s := w.Start("plain", "FENCERIDER_VALKEY_URL="+store.String())
	s.WaitReady()

	link.Throttle(1<<20, delay)
	_, text := s.RunCommand("status", "--json")

	var status struct {
		Calls map[string]struct {
			SlowestMS float64 `json:"slowest_ms"`
		} `json:"call_times"`
	}
	require.NoError(t, json.NewDecoder(strings.NewReader(text)).Decode(&status))
	require.GreaterOrEqual(t, status.Calls["lease_store"].SlowestMS, float64(delay.Milliseconds()))
	harness.WaitForCommandOutput(s, "status", "calls in the last minute", "couchdb mean", "lease_store mean", "rabbitmq mean", "registry mean")
	harness.WaitForPageText(t, s, "Server latency in the last minute")
}

func TestLoadingStoreOnlyRequiresWaiting(t *testing.T) {
	t.Parallel()
	const wait = "wait for Valkey to finish loading; the sidecars resume automatically"
	own := harness.NewStore(t)
	w := own.World()
	s := w.Start("plain")
	s.WaitReady()
	// Many short scripts stay within the client's timeout on a busy machine.
	for range 100 {
		own.Do("EVAL", "for i = 1, 100 do redis.call('SET', redis.call('INCR', 'keys'), string.rep('x', 1024)) end", "0")
	}
	own.Do("CONFIG", "SET", "rdbcompression", "no")
	own.Do("BGREWRITEAOF")
	leasetest.Eventually(t, "the file is rewritten", func() bool {
		info, _ := own.DoString("INFO", "persistence")
		return strings.Contains(info, "aof_rewrite_in_progress:0")
	})

	// The server loads for minutes, and replies after each kilobyte.
	own.Kill()
	slowly := append(own.Args, "--key-load-delay", "20000", "--loading-process-events-interval-bytes", "1024")
	own.Cmd = exec.Command(leasetest.Service(t, "FENCERIDER_TEST_VALKEY_SERVER"), slowly...)
	require.NoError(t, own.Cmd.Start())

	harness.WaitForCommandOutput(s, "status", wait)
}
