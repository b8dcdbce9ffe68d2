package e2e

import (
	"encoding/json"
	"fmt"
	"net"
	"net/http"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/leaseclient/leasetest"
	"github.com/starintel/fencerider/proxy/why"
)

// jobConsumer is a worker of the queue of [harness.World.WithJobs], with one job at a time.
type jobConsumer struct {
	*harness.Sidecar
	channel *amqp091.Channel
	jobs    <-chan amqp091.Delivery
}

// startJobConsumer starts a sidecar whose leases outlast a busy machine, and its worker.
func startJobConsumer(w *harness.World, build string, settings ...string) jobConsumer {
	w.T.Helper()
	k := jobConsumer{Sidecar: w.Start(build, append([]string{"FENCERIDER_TTL_DEFAULT=2m", "FENCERIDER_ARRIVAL_BOUND=30s", "FENCERIDER_LOG_LEVEL=info"}, settings...)...)}
	k.WaitReady()
	k.channel, k.jobs = startConsumer(k.Sidecar, w.Queue+"-jobs", 1)
	return k
}

// receive sends a job, and returns its delivery. A job with an empty key has none.
func (k jobConsumer) receive(key, kind, id string) amqp091.Delivery {
	w := k.World
	w.T.Helper()
	job := amqp091.Publishing{Headers: amqp091.Table{"task": kind}, MessageId: id}
	if key != "" {
		job.Headers["target"] = key
	}
	require.NoError(w.T, w.Channel.Publish("", w.Queue+"-jobs", false, false, job))
	return awaitJob(w, k.jobs)
}

func (k jobConsumer) reject(key, kind, id string) {
	k.World.T.Helper()
	require.NoError(k.World.T, k.receive(key, kind, id).Reject(false))
}

// complete does a job that stores a new document.
func (k jobConsumer) complete(key, kind, id string) {
	k.World.T.Helper()
	job := k.receive(key, kind, id)
	k.MustPut(id, `{"target":"`+key+`"}`)
	require.NoError(k.World.T, job.Ack(false))
}

// dropResult does a job that writes for another key, and is rejected.
func (k jobConsumer) dropResult(key, kind, id, foreignKey string) {
	k.World.T.Helper()
	job := k.receive(key, kind, id)
	require.Equal(k.World.T, http.StatusForbidden, sendThrough(k.Sidecar, http.MethodPut, "/"+id, `{"target":"`+foreignKey+`"}`).Code)
	require.NoError(k.World.T, job.Reject(false))
}

// closeChannel closes the worker's channel, so that the next job goes to another worker.
func (k jobConsumer) closeChannel() {
	k.World.T.Helper()
	require.NoError(k.World.T, k.channel.Close())
}

// failedIDs returns the ids of the jobs that `fencerider failures` lists beside a sidecar.
func failedIDs(s *harness.Sidecar, flags string) (ids []string) {
	s.World.T.Helper()
	var found why.Failures
	_, out := runSocketCommand(s, "failures --json "+flags)
	require.NoError(s.World.T, json.Unmarshal([]byte(out), &found), out)
	for _, r := range found.Rows {
		ids = append(ids, r.MessageID)
	}
	return ids
}

func journalKeys(t *testing.T, own *harness.DedicatedStore) string {
	t.Helper()
	keys, err := own.DoString("EVAL", "return table.concat(redis.call('KEYS', '*journal*'), ' ')", "0")
	require.NoError(t, err)
	return keys
}

func TestFailedAttemptsAreFoundAfterADeploy(t *testing.T) {
	t.Parallel()
	w := harness.NewWorld(t)
	w.WithJobs()
	hanging := startJobConsumer(w, "plain", "FENCERIDER_JOB_TIMEOUT=1s")
	hanging.receive("order-7", "ship", "hung")
	waitForCommandOutput(hanging.Sidecar, "failures", "hung")
	hanging.SignalAndWait(syscall.SIGKILL)
	old := startJobConsumer(w, "plain")
	require.NoError(t, awaitJob(w, old.jobs).Ack(false))
	old.dropResult("order-7", "ship", "lost", "user-1")
	old.reject("", "mail", "keyless")
	old.complete("order-8", "bill", "healthy")
	old.receive("order-8", "bill", "cut-off")
	old.closeChannel()

	old.Stop()
	s := w.Start("plain")
	s.WaitReady()

	for flags, want := range map[string][]string{
		"":                                  {"keyless", "lost", "hung"},
		"--all":                             {"cut-off", "keyless", "lost", "hung"},
		"--target Order-7":                  {"lost", "hung"},
		"--target user-1":                   {"lost"},
		"--id hung":                         {"hung"},
		"--kind mail --since 1h":            {"keyless"},
		"--since 2999-01-01T00:00:00Z":      nil,
		"--all --target order-8 --id other": nil,
	} {
		assert.Equal(t, want, failedIDs(s, flags), flags)
	}
	waitForCommandOutput(s, "failures", "result_lost (rejected) order-7", "(ship, id lost)", "a write for user-1 was refused: lease_lost")
	waitForCommandOutput(s, "why order-7", "dropped results "+processLabel(old.Sidecar)+", gone)", "id lost", "attempt: result_lost (rejected)", "attempt: repeated (time_exceeded)")
	waitForCommandOutput(s, "why user-1", "dropped results", "id lost", "order-7")
	assert.Contains(t, harness.MustRun(t, w.Command(nil, "failures")), "id lost", "without a sidecar")
}

// reportError sends the error of a job on the event socket, as a worker without a library does.
func (k jobConsumer) reportError(job amqp091.Delivery, errorType, message string) {
	t := k.World.T
	t.Helper()
	conn, err := net.Dial("unix", filepath.Join(k.Dir, "s", "events.sock"))
	require.NoError(t, err)
	defer conn.Close()
	_, err = fmt.Fprintf(conn, `{"failed":{"lease_id":%q,"type":%q,"message":%q}}`+"\n", job.Headers["x-fencerider-job-lease"], errorType, message)
	require.NoError(t, err)
}

func TestErrorThatComesAfterTheRowIsShownWithoutItsSecret(t *testing.T) {
	t.Parallel()
	for setting, want := range map[string]string{"message": "KeyError: no user for token=*** <b>", "type": "KeyError"} {
		w := harness.NewWorld(t)
		w.WithJobs()
		k := startJobConsumer(w, "plain", "FENCERIDER_JOB_ERRORS="+setting)
		job := k.receive("order-7", "ship", "late")
		require.NoError(t, job.Reject(false))
		waitForCommandOutput(k.Sidecar, "failures", "check the worker's log for the reason")

		k.reportError(job, "KeyError", "no user for token=hunter2 <b>")

		shown := waitForCommandOutput(k.Sidecar, "failures --json", `"times":1`, "KeyError") + waitForCommandOutput(k.Sidecar, "failures", want) + waitForCommandOutput(k.Sidecar, "why order-7", want)
		shown += waitForPageText(t, k.Sidecar, want) + k.Logs()
		assert.NotContains(t, shown, "hunter2")
		assert.Equal(t, setting == "message", strings.Contains(shown, "no user"))
	}
}

func TestJobThatItsWorkerRequeuesIsListedAndClosedChannelsAreCounted(t *testing.T) {
	t.Parallel()
	w := harness.NewWorld(t)
	w.WithJobs()
	k := startJobConsumer(w, "plain")

	job := k.receive("order-7", "tasks.ship", "always-fails")
	for range 3 {
		require.NoError(t, job.Reject(true))
		job = awaitJob(w, k.jobs)
	}
	require.NoError(t, job.Ack(false))
	k.receive("order-8", "tasks.bill", "deployed")
	k.closeChannel()

	listed := waitForCommandOutput(k.Sidecar, "failures", "3 1 requeued tasks.ship the worker requeued the job", "1 row about a closed channel is hidden", "--all")
	assert.NotContains(t, listed, "deployed")
	waitForCommandOutput(k.Sidecar, "failures --id deployed", "no failed attempts were found", "1 row about a closed channel")
	assert.Equal(t, []string{"deployed", "always-fails"}, failedIDs(k.Sidecar, "--all --kind tasks.* --since 2d"))
	assert.NotContains(t, waitForPageText(t, k.Sidecar, "always-fails"), "id deployed")
}

func TestChannelThatRabbitMQClosesHasItsReasonInTheRowAndTheLog(t *testing.T) {
	t.Parallel()
	w := harness.NewWorld(t)
	w.WithJobs()
	k := startJobConsumer(w, "plain")
	require.NoError(t, k.channel.Close())
	k.channel, k.jobs = startConsumer(k.Sidecar, w.Queue+"-jobs", 2)
	k.receive("order-7", "ship", "keyed")
	k.receive("", "mail", "keyless")

	_, err := k.channel.QueueDeclarePassive(w.Queue+"-missing", false, false, false, false, nil)

	require.Error(t, err)
	waitForCommandOutput(k.Sidecar, "failures", "In 2 of the hidden rows, the channel was closed by RabbitMQ")
	for _, id := range []string{"keyed", "keyless"} {
		waitForCommandOutput(k.Sidecar, "failures --all --id "+id, "RabbitMQ closed the channel: NOT_FOUND - no queue")
	}
	assert.Regexp(t, `RabbitMQ closed a channel.*"jobs":2.*NOT_FOUND - no queue`, k.Logs())
}

func TestWhyFindsAJobByItsID(t *testing.T) {
	t.Parallel()
	w := harness.NewWorld(t)
	w.WithJobs()
	k := startJobConsumer(w, "plain")

	k.reject("order-7", "ship", "2d94839c-rejected")
	k.reject("", "mail", "39272adf-keyless")
	k.receive("order-8", "ship", "c81d5a36-running")

	waitForCommandOutput(k.Sidecar, "why 2d94839c-rejected", "is a job ID", "order-7 is free", "attempt: rejected")
	waitForCommandOutput(k.Sidecar, "why 39272adf", "is a job ID", "rejected no key", "id 39272adf-keyless")
	waitForCommandOutput(k.Sidecar, "why c81d5a36-running", "is a job ID", "order-8 is held by")
	waitForCommandOutput(k.Sidecar, "why 2d94839", "no lease holder")
	assert.Contains(t, pageFor(t, k.Sidecar, "localhost", "?key=2d94839c").Body, "Recent leases on <strong>order-7")
}

func TestDroppedResultInReportAndJournalIsShownOnce(t *testing.T) {
	t.Parallel()
	w := harness.NewWorld(t)
	w.WithJobs()
	k := startJobConsumer(w, "plain")

	for range 2 {
		k.dropResult("order-7", "ship", "twice", "user-1")
	}

	waitForCommandOutput(k.Sidecar, "sidecars", "dropped results: 2")
	assert.Equal(t, 1, strings.Count(waitForCommandOutput(k.Sidecar, "why user-1", "2 times"), "id twice"))
	var answer why.Answer
	require.NoError(t, json.Unmarshal([]byte(waitForCommandOutput(k.Sidecar, "why --json user-1")), &answer))
	assert.Len(t, answer.Locks[0].LostResults, 2)
	assert.EqualValues(t, 2, k.Metric(`fencerider_job_runs_total{outcome="result_lost"}`))
	assert.EqualValues(t, 2, k.Metric(`fencerider_job_in_hand_seconds_count{kind="ship"}`))
	assert.EqualValues(t, 2, k.Metric(`fencerider_job_wait_seconds_count`))
}

func TestNobodyReadsTheRowsOfAnotherOwnerOrTenant(t *testing.T) {
	t.Parallel()
	w := harness.NewWorld(t)
	w.WithJobs()
	// Only the policy names a tenant, and it has no defaults.
	tenantOf := func(name string) []string {
		file := w.Policy + "." + name
		harness.MustWrite(t, file, `{version: 2, rabbit: {acks: [{queue: `+w.Queue+`-jobs, acquire: on_delivery, identity: {tenant_id: `+name+
			`, program_id: program, target_namespace: ns, actor_name: actor, target_id: "{header.target}"}}]}}`)
		return []string{"FENCERIDER_POLICY_FILE=" + file, "FENCERIDER_LEASE_TENANT_ID="}
	}
	fleet := map[string][]string{"alice": tenantOf("alice"), "bob": tenantOf("bob"), "stranger": append(tenantOf("alice"), "FENCERIDER_PRINCIPAL_ID=stranger")}
	sidecars := map[string]*harness.Sidecar{}
	for name, settings := range fleet {
		k := startJobConsumer(w, "plain", settings...)
		k.reject("order-7", "ship", "keyed-of-"+name)
		k.reject("", "mail", "keyless-of-"+name)
		waitForCommandOutput(k.Sidecar, "failures", "keyed-of-"+name, "keyless-of-"+name)
		k.closeChannel()
		sidecars[name] = k.Sidecar
	}

	for name, s := range sidecars {
		page := waitForPageText(t, s, "keyless-of-"+name)
		assert.Contains(t, page, "rejected by hour: 2 in total")
		shown := page + pageFor(t, s, "localhost", "?key=order-7").Body + waitForCommandOutput(s, "why --json order-7", "keyed-of-"+name) + waitForCommandOutput(s, "failures --all --json")
		shown += waitForCommandOutput(s, "why keyed-of-alice") + waitForCommandOutput(s, "why keyless-of-stranger") + waitForCommandOutput(s, "failures", "4 rows are hidden because of a different owner or scope")
		shown = strings.NewReplacer("keyed-of-alice:", "", "keyless-of-stranger:", "").Replace(shown) // the question of an empty answer
		assert.NotRegexp(t, `(keyed|keyless)-of-`, strings.ReplaceAll(shown, "-of-"+name, ""), name)
		assert.NotContains(t, pageFor(t, s, "status.example.com", "").Body, "-of-", "a remote caller")
	}

	assert.Equal(t, 6, strings.Count(harness.MustRun(t, w.Command(nil, "failures", "--all-owners")), "-of-"))
	var answer why.Answer
	require.NoError(t, json.Unmarshal([]byte(harness.MustRun(t, w.Command(fleet["bob"], "why", "--all-owners", "--json", "order-7"))), &answer))
	assert.Len(t, answer.Locks, 2, "the rows name a lock that the policy does not")
	for _, l := range answer.Locks {
		for _, r := range l.Failed {
			assert.Equal(t, l.Identity, r.Lock)
		}
	}
}

func TestFloodOfFailuresDoesNotFillASmallValkey(t *testing.T) {
	t.Parallel()
	const flood, room = 2400, 1 << 20
	own := harness.NewStore(t, "--appendfsync", "everysec")
	w := own.World()
	w.WithJobs()
	k := startJobConsumer(w, "plain", "FENCERIDER_LOG_LEVEL=error")
	k.complete("order-1", "ship", "first")
	k.reject("order-1", "ship", "before")
	waitForCommandOutput(k.Sidecar, "failures", "id before")
	memory, err := w.Store.Memory(t.Context())
	require.NoError(t, err)
	own.Do("CONFIG", "SET", "maxmemory", strconv.FormatInt((memory.Used+room/4)*10/7, 10))

	// Jobs without a key need no memory but for their rows, which have about 2 MB.
	for n := range flood {
		if k.reject("", strings.Repeat("k", 100), fmt.Sprintf("%0255d", n)); n%100 == 99 {
			k.complete("order-1", "ship", fmt.Sprint("healthy-", n))
			leasetest.Eventually(t, "the sidecar has written most rows", func() bool {
				return n%400 != 399 || len(failedIDs(k.Sidecar, ""))+int(k.Metric("fencerider_journal_dropped_total")) > n
			})
		}
	}

	waitForPageText(t, k.Sidecar, fmt.Sprintf("rejected by hour: %d in total", flood+1))
	waitForCommandOutput(k.Sidecar, "failures --id before", "id before", "Some failed attempts were not recorded")
	assert.Equal(t, flood+1, len(failedIDs(k.Sidecar, ""))+int(k.Metric("fencerider_journal_dropped_total")))
	assert.EqualValues(t, flood/100+1, k.Metric(`fencerider_job_runs_total{outcome="acknowledged"}`))
	assert.Zero(t, k.Metric(`fencerider_job_runs_total{outcome="repeated"}`))
	k.Stop()
	leasetest.Eventually(t, "Valkey is below its alert", func() bool {
		memory, err := w.Store.Memory(t.Context())
		return err == nil && memory.Share() < 0.8
	})
}

func TestNoJobWaitsForTheJournalInAFrozenValkey(t *testing.T) {
	t.Parallel()
	own := harness.NewStore(t)
	w := own.World()
	w.WithJobs()
	k := startJobConsumer(w, "plain")
	k.reject("", "mail", "before")
	waitForCommandOutput(k.Sidecar, "failures", "id before")

	require.NoError(t, own.Cmd.Process.Signal(syscall.SIGSTOP))
	// Jobs without a key need no lease. They go on until the sidecar has given up a call, and holds no more rows.
	rejected := 1
	leasetest.Eventually(t, "the sidecar drops rows", func() bool {
		for range 50 {
			k.reject("", "mail", fmt.Sprint(rejected))
			rejected++
		}
		return k.Metric("fencerider_journal_dropped_total") > 0 && strings.Contains(k.StatusJSON(t), `"ready":false`)
	})
	require.NoError(t, own.Cmd.Process.Signal(syscall.SIGCONT))

	waitForPageText(t, k.Sidecar, fmt.Sprintf("rejected by hour: %d in total", rejected))
	leasetest.Eventually(t, "each run has a row, or is counted as dropped", func() bool {
		return len(failedIDs(k.Sidecar, ""))+int(k.Metric("fencerider_journal_dropped_total")) == rejected
	})
	assert.NotContains(t, waitForCommandOutput(k.Sidecar, "failures", "Some failed attempts were not recorded"), "times since")

	require.NoError(t, own.Cmd.Process.Signal(syscall.SIGSTOP))
	k.reject("", "mail", "last")
	k.closeChannel()
	k.Stop()
	assert.Contains(t, k.Logs(), "the failure journal is missing the latest failures")
}

func TestJournalWritesNoKeyIntoAnEmptiedValkey(t *testing.T) {
	t.Parallel()
	own := harness.NewStore(t)
	w := own.World()
	w.WithJobs()
	k := startJobConsumer(w, "plain", "FENCERIDER_LOG_LEVEL=debug")
	k.complete("order-7", "ship", "healthy")
	w.WaitForRelease("order-7")

	own.Do("FLUSHALL")
	k.reject("", "mail", "meanwhile")
	leasetest.Eventually(t, "the sidecar has tried to write", func() bool {
		return strings.Contains(k.Logs(), "cannot write the failure journal") || journalKeys(t, own) != ""
	})

	assert.Empty(t, journalKeys(t, own))
	code, text := runSocketCommand(k.Sidecar, "failures")
	assert.NotZero(t, code, text)
	harness.MustRun(t, w.Command(nil, "recover", "--reason", "emptied"))
	waitForCommandOutput(k.Sidecar, "failures", "id meanwhile")
}

func TestHealthyAndObservedJobsLeaveNoRow(t *testing.T) {
	t.Parallel()
	own := harness.NewStore(t)
	w := own.World()
	w.WithJobs()
	healthy := startJobConsumer(w, "plain")
	healthy.complete("order-7", "ship", "healthy")
	healthy.closeChannel()
	observer := startJobConsumer(w, "plain", "FENCERIDER_MODE=observe")
	observer.reject("order-7", "ship", "observed")
	observer.reject("", "ship", "keyless")
	observer.closeChannel()
	waitForCommandOutput(healthy.Sidecar, "failures", "no failed attempts were found", "1 sidecar is in observe mode, in which failed attempts are not recorded")

	healthy.Stop()
	observer.Stop()

	assert.Empty(t, regexp.MustCompile(`\S+:journal:(kinds|writer):\S+ ?`).ReplaceAllString(journalKeys(t, own), ""))
}

func TestStatusPageHasFleetDurationsByKindAfterADeploy(t *testing.T) {
	t.Parallel()
	w := harness.NewWorld(t)
	w.WithJobs()
	for version := range 2 {
		old := startJobConsumer(w, "plain")
		for n := range 2 {
			old.complete("order-7", "ship", fmt.Sprint("job-", version, "-", n))
		}
		old.reject("order-7", "bill", "failed")
		old.closeChannel()
		old.Stop()
	}

	s := w.Start("plain")
	s.WaitReady()

	assert.NotContains(t, waitForPageText(t, s, "ship by hour: 4 attempts in total"), "bill by hour")
	assert.NotContains(t, pageFor(t, s, "status.example.com", "").Body, "ship", "a remote caller")
}

func TestJournalWorksOnACluster(t *testing.T) {
	t.Parallel()
	w := harness.NewCluster(t).World()
	w.WithJobs()
	k := startJobConsumer(w, "plain")

	k.dropResult("order-7", "ship", "lost", "user-1")

	waitForCommandOutput(k.Sidecar, "failures", "id lost")
	waitForCommandOutput(k.Sidecar, "why order-7", "attempt: result_lost")
	waitForPageText(t, k.Sidecar, "result_lost by hour: 1 in total")
}
