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

// jobTaker is a worker of the queue of [harness.World.WithJobs], with one job at a time.
type jobTaker struct {
	*harness.Sidecar
	channel *amqp091.Channel
	jobs    <-chan amqp091.Delivery
}

// startTaker starts a sidecar whose leases outlast a busy machine, and its worker.
func startTaker(w *harness.World, build string, settings ...string) jobTaker {
	w.T.Helper()
	k := jobTaker{Sidecar: w.Start(build, append([]string{"FENCERIDER_TTL_DEFAULT=2m", "FENCERIDER_ARRIVAL_BOUND=30s", "FENCERIDER_LOG_LEVEL=info"}, settings...)...)}
	k.Ready()
	k.channel, k.jobs = taker(k.Sidecar, w.Queue+"-jobs", 1)
	return k
}

// gets sends a job, and returns its delivery. A job with an empty key has none.
func (k jobTaker) gets(key, kind, id string) amqp091.Delivery {
	w := k.World
	w.T.Helper()
	job := amqp091.Publishing{Headers: amqp091.Table{"task": kind}, MessageId: id}
	if key != "" {
		job.Headers["target"] = key
	}
	require.NoError(w.T, w.Channel.Publish("", w.Queue+"-jobs", false, false, job))
	return awaitJob(w, k.jobs)
}

func (k jobTaker) rejects(key, kind, id string) {
	k.World.T.Helper()
	require.NoError(k.World.T, k.gets(key, kind, id).Reject(false))
}

// completes does a job that stores a new document.
func (k jobTaker) completes(key, kind, id string) {
	k.World.T.Helper()
	job := k.gets(key, kind, id)
	k.Wrote(id, `{"target":"`+key+`"}`)
	require.NoError(k.World.T, job.Ack(false))
}

// losesResult does a job that writes for another key, and is rejected.
func (k jobTaker) losesResult(key, kind, id, foreignKey string) {
	k.World.T.Helper()
	job := k.gets(key, kind, id)
	require.Equal(k.World.T, http.StatusForbidden, sendThrough(k.Sidecar, http.MethodPut, "/"+id, `{"target":"`+foreignKey+`"}`).Code)
	require.NoError(k.World.T, job.Reject(false))
}

// leaves closes the worker's channel, so that the next job goes to another worker.
func (k jobTaker) leaves() {
	k.World.T.Helper()
	require.NoError(k.World.T, k.channel.Close())
}

// failedIDs returns the ids of the jobs that `fencerider failures` lists beside a sidecar.
func failedIDs(s *harness.Sidecar, flags string) (ids []string) {
	s.World.T.Helper()
	var found why.Failures
	_, out := askSocket(s, "failures --json "+flags)
	require.NoError(s.World.T, json.Unmarshal([]byte(out), &found), out)
	for _, r := range found.Rows {
		ids = append(ids, r.MessageID)
	}
	return ids
}

func journalKeys(t *testing.T, own *harness.OwnStore) string {
	t.Helper()
	keys, err := own.Text("EVAL", "return table.concat(redis.call('KEYS', '*journal*'), ' ')", "0")
	require.NoError(t, err)
	return keys
}

func TestFailedRunsAreFoundAfterADeploy(t *testing.T) {
	t.Parallel()
	w := harness.NewWorld(t)
	w.WithJobs()
	hanging := startTaker(w, "plain", "FENCERIDER_JOB_TIMEOUT=1s")
	hanging.gets("order-7", "ship", "hung")
	prints(hanging.Sidecar, "failures", "hung")
	hanging.Ended(syscall.SIGKILL)
	old := startTaker(w, "plain")
	require.NoError(t, awaitJob(w, old.jobs).Ack(false))
	old.losesResult("order-7", "ship", "lost", "user-1")
	old.rejects("", "mail", "keyless")
	old.completes("order-8", "bill", "healthy")
	old.gets("order-8", "bill", "cut-off")
	old.leaves()

	old.Stop()
	s := w.Start("plain")
	s.Ready()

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
	prints(s, "failures", "result_lost (rejected) order-7", "(ship, id lost)", "a write for user-1 was refused: lease_lost")
	prints(s, "why order-7", "lost results "+process(old.Sidecar)+", gone)", "id lost", "run: result_lost (rejected)", "run: repeated (time_exceeded)")
	prints(s, "why user-1", "lost results", "id lost", "order-7")
	assert.Contains(t, harness.Must(t, w.Command(nil, "failures")), "id lost", "without a sidecar")
}

// reports sends the error of a job on the event socket, as a worker without a library does.
func (k jobTaker) reports(job amqp091.Delivery, errorType, message string) {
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
		k := startTaker(w, "plain", "FENCERIDER_JOB_ERRORS="+setting)
		job := k.gets("order-7", "ship", "late")
		require.NoError(t, job.Reject(false))
		prints(k.Sidecar, "failures", "its log may say why")

		k.reports(job, "KeyError", "no user for token=hunter2 <b>")

		shown := prints(k.Sidecar, "failures --json", `"times":1`, "KeyError") + prints(k.Sidecar, "failures", want) + prints(k.Sidecar, "why order-7", want)
		shown += pageThatSays(t, k.Sidecar, want) + k.Logs()
		assert.NotContains(t, shown, "hunter2")
		assert.Equal(t, setting == "message", strings.Contains(shown, "no user"))
	}
}

func TestJobThatItsWorkerRequeuesIsListedAndClosedChannelsAreCounted(t *testing.T) {
	t.Parallel()
	w := harness.NewWorld(t)
	w.WithJobs()
	k := startTaker(w, "plain")

	job := k.gets("order-7", "tasks.ship", "always-fails")
	for range 3 {
		require.NoError(t, job.Reject(true))
		job = awaitJob(w, k.jobs)
	}
	require.NoError(t, job.Ack(false))
	k.gets("order-8", "tasks.bill", "deployed")
	k.leaves()

	listed := prints(k.Sidecar, "failures", "3 1 requeued tasks.ship the worker has requeued the job", "1 row of a closed channel is left out", "--all")
	assert.NotContains(t, listed, "deployed")
	prints(k.Sidecar, "failures --id deployed", "no failed run was found", "1 row of a closed channel")
	assert.Equal(t, []string{"deployed", "always-fails"}, failedIDs(k.Sidecar, "--all --kind tasks.* --since 2d"))
	assert.NotContains(t, pageThatSays(t, k.Sidecar, "always-fails"), "id deployed")
}

func TestChannelThatRabbitMQClosesHasItsReasonInTheRowAndTheLog(t *testing.T) {
	t.Parallel()
	w := harness.NewWorld(t)
	w.WithJobs()
	k := startTaker(w, "plain")
	require.NoError(t, k.channel.Close())
	k.channel, k.jobs = taker(k.Sidecar, w.Queue+"-jobs", 2)
	k.gets("order-7", "ship", "keyed")
	k.gets("", "mail", "keyless")

	_, err := k.channel.QueueDeclarePassive(w.Queue+"-missing", false, false, false, false, nil)

	require.Error(t, err)
	prints(k.Sidecar, "failures", "RabbitMQ itself has closed the channel in 2 of them")
	for _, id := range []string{"keyed", "keyless"} {
		prints(k.Sidecar, "failures --all --id "+id, "RabbitMQ has closed the channel: NOT_FOUND - no queue")
	}
	assert.Regexp(t, `RabbitMQ has closed a channel.*"jobs":2.*NOT_FOUND - no queue`, k.Logs())
}

func TestWhyFindsAJobByItsID(t *testing.T) {
	t.Parallel()
	w := harness.NewWorld(t)
	w.WithJobs()
	k := startTaker(w, "plain")

	k.rejects("order-7", "ship", "2d94839c-rejected")
	k.rejects("", "mail", "39272adf-keyless")
	k.gets("order-8", "ship", "c81d5a36-running")

	prints(k.Sidecar, "why 2d94839c-rejected", "is the id of a job", "order-7 is free", "run: rejected")
	prints(k.Sidecar, "why 39272adf", "is the id of a job", "rejected no key", "id 39272adf-keyless")
	prints(k.Sidecar, "why c81d5a36-running", "is the id of a job", "order-8 is held by")
	prints(k.Sidecar, "why 2d94839", "no holder")
	assert.Contains(t, pageFor(t, k.Sidecar, "localhost", "?key=2d94839c").Body, "The latest leases of <strong>order-7")
}

func TestLostResultOfReportAndJournalIsShownOnce(t *testing.T) {
	t.Parallel()
	w := harness.NewWorld(t)
	w.WithJobs()
	k := startTaker(w, "plain")

	for range 2 {
		k.losesResult("order-7", "ship", "twice", "user-1")
	}

	prints(k.Sidecar, "sidecars", "has lost results: 2")
	assert.Equal(t, 1, strings.Count(prints(k.Sidecar, "why user-1", "2 times"), "id twice"))
	var answer why.Answer
	require.NoError(t, json.Unmarshal([]byte(prints(k.Sidecar, "why --json user-1")), &answer))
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
		k := startTaker(w, "plain", settings...)
		k.rejects("order-7", "ship", "keyed-of-"+name)
		k.rejects("", "mail", "keyless-of-"+name)
		prints(k.Sidecar, "failures", "keyed-of-"+name, "keyless-of-"+name)
		k.leaves()
		sidecars[name] = k.Sidecar
	}

	for name, s := range sidecars {
		page := pageThatSays(t, s, "keyless-of-"+name)
		assert.Contains(t, page, "rejected by hour: 2 in all")
		shown := page + pageFor(t, s, "localhost", "?key=order-7").Body + prints(s, "why --json order-7", "keyed-of-"+name) + prints(s, "failures --all --json")
		shown += prints(s, "why keyed-of-alice") + prints(s, "why keyless-of-stranger") + prints(s, "failures", "4 rows are of other owners or scopes")
		shown = strings.NewReplacer("keyed-of-alice:", "", "keyless-of-stranger:", "").Replace(shown) // the question of an empty answer
		assert.NotRegexp(t, `(keyed|keyless)-of-`, strings.ReplaceAll(shown, "-of-"+name, ""), name)
		assert.NotContains(t, pageFor(t, s, "status.example.com", "").Body, "-of-", "a remote caller")
	}

	assert.Equal(t, 6, strings.Count(harness.Must(t, w.Command(nil, "failures", "--all-owners")), "-of-"))
	var answer why.Answer
	require.NoError(t, json.Unmarshal([]byte(harness.Must(t, w.Command(fleet["bob"], "why", "--all-owners", "--json", "order-7"))), &answer))
	assert.Len(t, answer.Locks, 2, "the rows name a lock that the policy does not")
	for _, l := range answer.Locks {
		for _, r := range l.Failed {
			assert.Equal(t, l.Identity, r.Lock)
		}
	}
}

func TestFloodOfFailuresLeavesASmallValkeyToTheJobs(t *testing.T) {
	t.Parallel()
	const flood, room = 2400, 1 << 20
	own := harness.NewStore(t, "--appendfsync", "everysec")
	w := own.World()
	w.WithJobs()
	k := startTaker(w, "plain", "FENCERIDER_LOG_LEVEL=error")
	k.completes("order-1", "ship", "first")
	k.rejects("order-1", "ship", "before")
	prints(k.Sidecar, "failures", "id before")
	memory, err := w.Store.Memory(t.Context())
	require.NoError(t, err)
	own.Do("CONFIG", "SET", "maxmemory", strconv.FormatInt((memory.Used+room/4)*10/7, 10))

	// Jobs without a key need no memory but for their rows, which have about 2 MB.
	for n := range flood {
		if k.rejects("", strings.Repeat("k", 100), fmt.Sprintf("%0255d", n)); n%100 == 99 {
			k.completes("order-1", "ship", fmt.Sprint("healthy-", n))
			leasetest.Eventually(t, "the sidecar has written most rows", func() bool {
				return n%400 != 399 || len(failedIDs(k.Sidecar, ""))+int(k.Metric("fencerider_journal_dropped_total")) > n
			})
		}
	}

	pageThatSays(t, k.Sidecar, fmt.Sprintf("rejected by hour: %d in all", flood+1))
	prints(k.Sidecar, "failures --id before", "id before", "Rows are missing")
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
	k := startTaker(w, "plain")
	k.rejects("", "mail", "before")
	prints(k.Sidecar, "failures", "id before")

	require.NoError(t, own.Cmd.Process.Signal(syscall.SIGSTOP))
	// Jobs without a key need no lease. They go on until the sidecar has given up a call, and holds no more rows.
	rejected := 1
	leasetest.Eventually(t, "the sidecar drops rows", func() bool {
		for range 50 {
			k.rejects("", "mail", fmt.Sprint(rejected))
			rejected++
		}
		return k.Metric("fencerider_journal_dropped_total") > 0 && strings.Contains(k.Shows(t), `"ready":false`)
	})
	require.NoError(t, own.Cmd.Process.Signal(syscall.SIGCONT))

	pageThatSays(t, k.Sidecar, fmt.Sprintf("rejected by hour: %d in all", rejected))
	leasetest.Eventually(t, "each run has a row, or is counted as dropped", func() bool {
		return len(failedIDs(k.Sidecar, ""))+int(k.Metric("fencerider_journal_dropped_total")) == rejected
	})
	assert.NotContains(t, prints(k.Sidecar, "failures", "Rows are missing"), "times since")

	require.NoError(t, own.Cmd.Process.Signal(syscall.SIGSTOP))
	k.rejects("", "mail", "last")
	k.leaves()
	k.Stop()
	assert.Contains(t, k.Logs(), "has not taken the last failed runs")
}

func TestJournalWritesNoKeyIntoAnEmptiedValkey(t *testing.T) {
	t.Parallel()
	own := harness.NewStore(t)
	w := own.World()
	w.WithJobs()
	k := startTaker(w, "plain", "FENCERIDER_LOG_LEVEL=debug")
	k.completes("order-7", "ship", "healthy")
	w.Released("order-7")

	own.Do("FLUSHALL")
	k.rejects("", "mail", "meanwhile")
	leasetest.Eventually(t, "the sidecar has tried to write", func() bool {
		return strings.Contains(k.Logs(), "the journal of failed runs was not written") || journalKeys(t, own) != ""
	})

	assert.Empty(t, journalKeys(t, own))
	code, text := askSocket(k.Sidecar, "failures")
	assert.NotZero(t, code, text)
	harness.Must(t, w.Command(nil, "recover", "--reason", "emptied"))
	prints(k.Sidecar, "failures", "id meanwhile")
}

func TestHealthyAndObservedJobsLeaveNoRow(t *testing.T) {
	t.Parallel()
	own := harness.NewStore(t)
	w := own.World()
	w.WithJobs()
	healthy := startTaker(w, "plain")
	healthy.completes("order-7", "ship", "healthy")
	healthy.leaves()
	observer := startTaker(w, "plain", "FENCERIDER_MODE=observe")
	observer.rejects("order-7", "ship", "observed")
	observer.rejects("", "ship", "keyless")
	observer.leaves()
	prints(healthy.Sidecar, "failures", "no failed run was found", "1 sidecar records no failed runs")

	healthy.Stop()
	observer.Stop()

	assert.Empty(t, regexp.MustCompile(`\S+:journal:(kinds|writer):\S+ ?`).ReplaceAllString(journalKeys(t, own), ""))
}

func TestPageHasTheTimesOfEachKindForTheFleetAfterADeploy(t *testing.T) {
	t.Parallel()
	w := harness.NewWorld(t)
	w.WithJobs()
	for version := range 2 {
		old := startTaker(w, "plain")
		for n := range 2 {
			old.completes("order-7", "ship", fmt.Sprint("job-", version, "-", n))
		}
		old.rejects("order-7", "bill", "failed")
		old.leaves()
		old.Stop()
	}

	s := w.Start("plain")
	s.Ready()

	assert.NotContains(t, pageThatSays(t, s, "ship by hour: 4 runs in all"), "bill by hour")
	assert.NotContains(t, pageFor(t, s, "status.example.com", "").Body, "ship", "a remote caller")
}

func TestJournalWorksOnACluster(t *testing.T) {
	t.Parallel()
	w := harness.NewCluster(t).World()
	w.WithJobs()
	k := startTaker(w, "plain")

	k.losesResult("order-7", "ship", "lost", "user-1")

	prints(k.Sidecar, "failures", "id lost")
	prints(k.Sidecar, "why order-7", "run: result_lost")
	pageThatSays(t, k.Sidecar, "result_lost by hour: 1 in all")
}
