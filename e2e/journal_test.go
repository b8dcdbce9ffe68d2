package e2e

import (
	"encoding/json"
	"fmt"
	"regexp"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/leaseclient/leasetest"
	"github.com/starintel/fencerider/proxy/why"
)

// failedIDs returns the ids of the jobs that `fencerider failures` lists beside a sidecar.
func failedIDs(s *harness.Sidecar, flags string) (ids []string) {
	s.World.T.Helper()
	var found why.Failures
	_, out := harness.RunSocketCommand(s, "failures --json "+flags)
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
	hanging := harness.StartJobConsumer(w, "plain", "FENCERIDER_JOB_TIMEOUT=1s")
	hanging.Receive("order-7", "ship", "hung")
	harness.WaitForCommandOutput(hanging.Sidecar, "failures", "hung")
	hanging.SignalAndWait(syscall.SIGKILL)
	old := harness.StartJobConsumer(w, "plain")
	require.NoError(t, harness.AwaitJob(w, old.Jobs).Ack(false))
	old.DropResult("order-7", "ship", "lost", "user-1")
	old.Reject("", "mail", "keyless")
	old.Complete("order-8", "bill", "healthy")
	old.Receive("order-8", "bill", "cut-off")
	old.CloseChannel()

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
	harness.WaitForCommandOutput(s, "failures", "result_lost (rejected) order-7", "(ship, id lost)", "a write for user-1 was refused: lease_lost")
	harness.WaitForCommandOutput(s, "why order-7", "dropped results "+harness.ProcessLabel(old.Sidecar)+", gone)", "id lost", "attempt: result_lost (rejected)", "attempt: repeated (time_exceeded)")
	harness.WaitForCommandOutput(s, "why user-1", "dropped results", "id lost", "order-7")
	assert.Contains(t, harness.MustRun(t, w.Command(nil, "failures")), "id lost", "without a sidecar")
}

func TestErrorThatComesAfterTheRowIsShownWithoutItsSecret(t *testing.T) {
	t.Parallel()
	for setting, want := range map[string]string{"message": "KeyError: no user for token=*** <b>", "type": "KeyError"} {
		w := harness.NewWorld(t)
		w.WithJobs()
		k := harness.StartJobConsumer(w, "plain", "FENCERIDER_JOB_ERRORS="+setting)
		job := k.Receive("order-7", "ship", "late")
		require.NoError(t, job.Reject(false))
		harness.WaitForCommandOutput(k.Sidecar, "failures", "check the worker's log for the reason")

		k.ReportError(job, "KeyError", "no user for token=hunter2 <b>")

		shown := harness.WaitForCommandOutput(k.Sidecar, "failures --json", `"times":1`, "KeyError") + harness.WaitForCommandOutput(k.Sidecar, "failures", want) + harness.WaitForCommandOutput(k.Sidecar, "why order-7", want)
		shown += harness.WaitForPageText(t, k.Sidecar, want) + k.Logs()
		assert.NotContains(t, shown, "hunter2")
		assert.Equal(t, setting == "message", strings.Contains(shown, "no user"))
	}
}

func TestJobThatItsWorkerRequeuesIsListedAndClosedChannelsAreCounted(t *testing.T) {
	t.Parallel()
	w := harness.NewWorld(t)
	w.WithJobs()
	k := harness.StartJobConsumer(w, "plain")

	job := k.Receive("order-7", "tasks.ship", "always-fails")
	for range 3 {
		require.NoError(t, job.Reject(true))
		job = harness.AwaitJob(w, k.Jobs)
	}
	require.NoError(t, job.Ack(false))
	k.Receive("order-8", "tasks.bill", "deployed")
	k.CloseChannel()

	listed := harness.WaitForCommandOutput(k.Sidecar, "failures", "3 1 requeued tasks.ship the worker requeued the job", "1 row about a closed channel is hidden", "--all")
	assert.NotContains(t, listed, "deployed")
	harness.WaitForCommandOutput(k.Sidecar, "failures --id deployed", "no failed attempts were found", "1 row about a closed channel")
	assert.Equal(t, []string{"deployed", "always-fails"}, failedIDs(k.Sidecar, "--all --kind tasks.* --since 2d"))
	assert.NotContains(t, harness.WaitForPageText(t, k.Sidecar, "always-fails"), "id deployed")
}

func TestChannelThatRabbitMQClosesHasItsReasonInTheRowAndTheLog(t *testing.T) {
	t.Parallel()
	w := harness.NewWorld(t)
	w.WithJobs()
	k := harness.StartJobConsumer(w, "plain")
	require.NoError(t, k.Channel.Close())
	k.Channel, k.Jobs = harness.StartConsumer(k.Sidecar, w.Queue+"-jobs", 2)
	k.Receive("order-7", "ship", "keyed")
	k.Receive("", "mail", "keyless")

	_, err := k.Channel.QueueDeclarePassive(w.Queue+"-missing", false, false, false, false, nil)

	require.Error(t, err)
	harness.WaitForCommandOutput(k.Sidecar, "failures", "In 2 of the hidden rows, the channel was closed by RabbitMQ")
	for _, id := range []string{"keyed", "keyless"} {
		harness.WaitForCommandOutput(k.Sidecar, "failures --all --id "+id, "RabbitMQ closed the channel: NOT_FOUND - no queue")
	}
	assert.Regexp(t, `RabbitMQ closed a channel.*"jobs":2.*NOT_FOUND - no queue`, k.Logs())
}

func TestWhyFindsAJobByItsID(t *testing.T) {
	t.Parallel()
	w := harness.NewWorld(t)
	w.WithJobs()
	k := harness.StartJobConsumer(w, "plain")

	k.Reject("order-7", "ship", "2d94839c-rejected")
	k.Reject("", "mail", "39272adf-keyless")
	k.Receive("order-8", "ship", "c81d5a36-running")

	harness.WaitForCommandOutput(k.Sidecar, "why 2d94839c-rejected", "is a job ID", "order-7 is free", "attempt: rejected")
	harness.WaitForCommandOutput(k.Sidecar, "why 39272adf", "is a job ID", "rejected no key", "id 39272adf-keyless")
	harness.WaitForCommandOutput(k.Sidecar, "why c81d5a36-running", "is a job ID", "order-8 is held by")
	harness.WaitForCommandOutput(k.Sidecar, "why 2d94839", "no lease holder")
	assert.Contains(t, harness.PageFor(t, k.Sidecar, "localhost", "?key=2d94839c").Body, "Recent leases on <strong>order-7")
}

func TestDroppedResultInReportAndJournalIsShownOnce(t *testing.T) {
	t.Parallel()
	w := harness.NewWorld(t)
	w.WithJobs()
	k := harness.StartJobConsumer(w, "plain")

	for range 2 {
		k.DropResult("order-7", "ship", "twice", "user-1")
	}

	harness.WaitForCommandOutput(k.Sidecar, "sidecars", "dropped results: 2")
	assert.Equal(t, 1, strings.Count(harness.WaitForCommandOutput(k.Sidecar, "why user-1", "2 times"), "id twice"))
	var answer why.Answer
	require.NoError(t, json.Unmarshal([]byte(harness.WaitForCommandOutput(k.Sidecar, "why --json user-1")), &answer))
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
		k := harness.StartJobConsumer(w, "plain", settings...)
		k.Reject("order-7", "ship", "keyed-of-"+name)
		k.Reject("", "mail", "keyless-of-"+name)
		harness.WaitForCommandOutput(k.Sidecar, "failures", "keyed-of-"+name, "keyless-of-"+name)
		k.CloseChannel()
		sidecars[name] = k.Sidecar
	}

	for name, s := range sidecars {
		page := harness.WaitForPageText(t, s, "keyless-of-"+name)
		assert.Contains(t, page, "rejected by hour: 2 in total")
		shown := page + harness.PageFor(t, s, "localhost", "?key=order-7").Body + harness.WaitForCommandOutput(s, "why --json order-7", "keyed-of-"+name) + harness.WaitForCommandOutput(s, "failures --all --json")
		shown += harness.WaitForCommandOutput(s, "why keyed-of-alice") + harness.WaitForCommandOutput(s, "why keyless-of-stranger") + harness.WaitForCommandOutput(s, "failures", "4 rows are hidden because of a different owner or scope")
		shown = strings.NewReplacer("keyed-of-alice:", "", "keyless-of-stranger:", "").Replace(shown) // the question of an empty answer
		assert.NotRegexp(t, `(keyed|keyless)-of-`, strings.ReplaceAll(shown, "-of-"+name, ""), name)
		assert.NotContains(t, harness.PageFor(t, s, "status.example.com", "").Body, "-of-", "a remote caller")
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
	k := harness.StartJobConsumer(w, "plain", "FENCERIDER_LOG_LEVEL=error")
	k.Complete("order-1", "ship", "first")
	k.Reject("order-1", "ship", "before")
	harness.WaitForCommandOutput(k.Sidecar, "failures", "id before")
	memory, err := w.Store.Memory(t.Context())
	require.NoError(t, err)
	own.Do("CONFIG", "SET", "maxmemory", strconv.FormatInt((memory.Used+room/4)*10/7, 10))

	// Jobs without a key need no memory but for their rows, which have about 2 MB.
	for n := range flood {
		if k.Reject("", strings.Repeat("k", 100), fmt.Sprintf("%0255d", n)); n%100 == 99 {
			k.Complete("order-1", "ship", fmt.Sprint("healthy-", n))
			leasetest.Eventually(t, "the sidecar has written most rows", func() bool {
				return n%400 != 399 || len(failedIDs(k.Sidecar, ""))+int(k.Metric("fencerider_journal_dropped_total")) > n
			})
		}
	}

	harness.WaitForPageText(t, k.Sidecar, fmt.Sprintf("rejected by hour: %d in total", flood+1))
	harness.WaitForCommandOutput(k.Sidecar, "failures --id before", "id before", "Some failed attempts were not recorded")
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
	k := harness.StartJobConsumer(w, "plain")
	k.Reject("", "mail", "before")
	harness.WaitForCommandOutput(k.Sidecar, "failures", "id before")

	require.NoError(t, own.Cmd.Process.Signal(syscall.SIGSTOP))
	// Jobs without a key need no lease. They go on until the sidecar has given up a call, and holds no more rows.
	rejected := 1
	leasetest.Eventually(t, "the sidecar drops rows", func() bool {
		for range 50 {
			k.Reject("", "mail", fmt.Sprint(rejected))
			rejected++
		}
		return k.Metric("fencerider_journal_dropped_total") > 0 && strings.Contains(k.StatusJSON(t), `"ready":false`)
	})
	require.NoError(t, own.Cmd.Process.Signal(syscall.SIGCONT))

	harness.WaitForPageText(t, k.Sidecar, fmt.Sprintf("rejected by hour: %d in total", rejected))
	leasetest.Eventually(t, "each run has a row, or is counted as dropped", func() bool {
		return len(failedIDs(k.Sidecar, ""))+int(k.Metric("fencerider_journal_dropped_total")) == rejected
	})
	assert.NotContains(t, harness.WaitForCommandOutput(k.Sidecar, "failures", "Some failed attempts were not recorded"), "times since")

	require.NoError(t, own.Cmd.Process.Signal(syscall.SIGSTOP))
	k.Reject("", "mail", "last")
	k.CloseChannel()
	k.Stop()
	assert.Contains(t, k.Logs(), "the failure journal is missing the latest failures")
}

func TestJournalWritesNoKeyIntoAnEmptiedValkey(t *testing.T) {
	t.Parallel()
	own := harness.NewStore(t)
	w := own.World()
	w.WithJobs()
	k := harness.StartJobConsumer(w, "plain", "FENCERIDER_LOG_LEVEL=debug")
	k.Complete("order-7", "ship", "healthy")
	w.WaitForRelease("order-7")

	own.Do("FLUSHALL")
	k.Reject("", "mail", "meanwhile")
	leasetest.Eventually(t, "the sidecar has tried to write", func() bool {
		return strings.Contains(k.Logs(), "cannot write the failure journal") || journalKeys(t, own) != ""
	})

	assert.Empty(t, journalKeys(t, own))
	code, text := harness.RunSocketCommand(k.Sidecar, "failures")
	assert.NotZero(t, code, text)
	harness.MustRun(t, w.Command(nil, "recover", "--reason", "emptied"))
	harness.WaitForCommandOutput(k.Sidecar, "failures", "id meanwhile")
}

func TestHealthyAndObservedJobsLeaveNoRow(t *testing.T) {
	t.Parallel()
	own := harness.NewStore(t)
	w := own.World()
	w.WithJobs()
	healthy := harness.StartJobConsumer(w, "plain")
	healthy.Complete("order-7", "ship", "healthy")
	healthy.CloseChannel()
	observer := harness.StartJobConsumer(w, "plain", "FENCERIDER_MODE=observe")
	observer.Reject("order-7", "ship", "observed")
	observer.Reject("", "ship", "keyless")
	observer.CloseChannel()
	harness.WaitForCommandOutput(healthy.Sidecar, "failures", "no failed attempts were found", "1 sidecar is in observe mode, in which failed attempts are not recorded")

	healthy.Stop()
	observer.Stop()

	assert.Empty(t, regexp.MustCompile(`\S+:journal:(kinds|writer):\S+ ?`).ReplaceAllString(journalKeys(t, own), ""))
}

func TestStatusPageHasFleetDurationsByKindAfterADeploy(t *testing.T) {
	t.Parallel()
	w := harness.NewWorld(t)
	w.WithJobs()
	for version := range 2 {
		old := harness.StartJobConsumer(w, "plain")
		for n := range 2 {
			old.Complete("order-7", "ship", fmt.Sprint("job-", version, "-", n))
		}
		old.Reject("order-7", "bill", "failed")
		old.CloseChannel()
		old.Stop()
	}

	s := w.Start("plain")
	s.WaitReady()

	assert.NotContains(t, harness.WaitForPageText(t, s, "ship by hour: 4 attempts in total"), "bill by hour")
	assert.NotContains(t, harness.PageFor(t, s, "status.example.com", "").Body, "ship", "a remote caller")
}

func TestJournalWorksOnACluster(t *testing.T) {
	t.Parallel()
	w := harness.NewCluster(t).World()
	w.WithJobs()
	k := harness.StartJobConsumer(w, "plain")

	k.DropResult("order-7", "ship", "lost", "user-1")

	harness.WaitForCommandOutput(k.Sidecar, "failures", "id lost")
	harness.WaitForCommandOutput(k.Sidecar, "why order-7", "attempt: result_lost")
	harness.WaitForPageText(t, k.Sidecar, "result_lost by hour: 1 in total")
}
