package operations

import (
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

func TestRestartWithoutARegistryNamesRecoverEverywhere(t *testing.T) {
	t.Parallel()
	const remedy = "fencerider recover --reason restart"
	own := harness.NewStore(t)
	w := own.World("FENCERIDER_REGISTRY=off", "FENCERIDER_TTL_DEFAULT=2m")
	w.WithPolicy("delivery.yaml")
	idle := w.Start("guarded")
	idle.WaitReady()

	own.Restart()
	for _, s := range []*harness.Sidecar{idle, w.Start("guarded")} {
		harness.WaitForAlert(s, "forgotten")
		ready, checks := s.Readiness()
		_, status := s.RunCommand("status")
		assert.False(t, ready)
		for _, text := range []string{checks, status, s.Logs()} {
			assert.Contains(t, text, remedy)
			assert.NotContains(t, text, "verified against the registry")
		}
	}
	by, _ := harness.Doctor(w, nil)
	harness.AssertFinding(t, by, "lease store: namespace "+w.Namespace, "failed", "has restarted", remedy)
	assert.NotContains(t, by, "lease store: shards")
	assert.Contains(t, harness.RunRecover(w, "--dry-run")["closed"], "restarted or failed over")

	harness.PublishJobs(w, w.Queue, "x")
	_, jobs := harness.StartConsumer(idle, w.Queue, 1)
	harness.RunRecover(w)
	idle.WaitReady()
	harness.WaitUntilCounterIncrements(t, idle, harness.DecodeJob(t, harness.AwaitJob(w, jobs)))
	require.Greater(t, w.DocumentToken("x"), uint64(harness.EpochTokens))
}

func TestInitCanBeRepeatedAfterItsRemedyHasRaisedTheEpoch(t *testing.T) {
	t.Parallel()
	own := harness.NewStore(t)
	w := own.World()
	w.Namespace += "-new"
	requireExit := func(want int, says string, args ...string) {
		t.Helper()
		code, out := harness.ExitCode(w.Command(nil, args...))
		require.Equal(t, want, code, out)
		require.Contains(t, out, says)
	}
	requireExit(0, "was created", "init", "--epoch", "1")

	requireExit(2, "pass --shards 16", "init", "--shards", "4")
	requireExit(2, "`fencerider recover --epoch 3 --reason init`", "init", "--epoch", "3")
	requireExit(0, "1, now 3", "recover", "--epoch", "3", "--reason", "init")

	requireExit(0, "already exists", "init")
	requireExit(0, "already exists", "init", "--epoch", "1")
	requireExit(0, "already exists", "init", "--epoch", "3")
	w.StartWithLease("guarded", "target").MustPut("one", `{}`)
	assert.Greater(t, w.DocumentToken("one"), uint64(3*harness.EpochTokens))

	own.Do("DEL", "{"+w.Namespace+":s0}:marker")
	requireExit(2, "its first shard is missing", "init")
}

func TestDoctorSkipsChecksThatAProviderHides(t *testing.T) {
	t.Parallel()
	for _, user := range []string{"default", "customer"} {
		own := harness.NewStore(t)
		w := own.World()
		own.Do("ACL", "SETUSER", user, "on", ">a-password", "~*", "resetchannels", "+@all", "-acl", "-config", "-bgrewriteaof")
		address := "FENCERIDER_VALKEY_URL=" + harness.WithCredentials(own.URL(), user, "a-password")

		s := w.StartWithLease("guarded", "target", address)
		by, _ := harness.Doctor(w, []string{address})

		assert.NotContains(t, s.Logs(), `"alert":"replay"`)
		harness.AssertFinding(t, by, "lease store: restart", "not checked", "could not determine what survives", "")
		harness.AssertFinding(t, by, "lease store: rights", "not checked", "whether the sidecar's Valkey user can erase the lease store", "users.acl")
		harness.AssertFinding(t, by, "lease store: notices", "warning", "cannot use pub/sub", "SUBSCRIBE")
	}
}

func TestDoctorWarnsWithoutAReplicaToSpare(t *testing.T) {
	t.Parallel()
	primary := harness.NewManagedNode(t)
	primary.AddReplica(t)
	w := primary.World("FENCERIDER_VALKEY_DURABILITY=replicas")
	awaitFinding(w, nil, "lease store: replicas", "warning", "in sync: 1, required: 1")

	primary.AddReplica(t)
	awaitFinding(w, nil, "lease store: replicas", "ok", "in sync: 2, required: 1")
	awaitFinding(w, []string{"FENCERIDER_VALKEY_MIN_REPLICAS=2"}, "lease store: replicas", "warning", "would stop all work")

	primary.AddReplica(t)
	awaitFinding(w, nil, "lease store: replicas", "ok", "in sync: 3, required: 2")
	awaitFinding(w, []string{"FENCERIDER_VALKEY_MIN_REPLICAS=1"}, "lease store: replicas", "warning", "two primaries")
	awaitFinding(w, []string{"FENCERIDER_VALKEY_MIN_REPLICAS=4"}, "lease store: replicas", "warning", "in sync: 3, required: 4")
}

func TestDoctorDoesNotGuessHowManyReplicasTheServerDemands(t *testing.T) {
	t.Parallel()
	const check = "lease store: replicas"
	primary := harness.NewStore(t, "--repl-diskless-sync-delay", "0")
	w := primary.World()
	for range 2 {
		harness.NewStore(t, "--replicaof", primary.URL().Hostname(), primary.URL().Port())
	}
	primary.Do("CONFIG", "SET", "min-replicas-to-write", "2")
	awaitFinding(w, nil, check, "warning", "in sync: 2, required: 2")

	primary.Do("CONFIG", "SET", "min-replicas-to-write", "1")
	awaitFinding(w, nil, check, "ok", "in sync: 2, required: 1")

	primary.Do("ACL", "SETUSER", "default", "-config")
	awaitFinding(w, nil, check, "not checked", "min-replicas-to-write")
}

func TestDoctorPassesNoWorkerWhoseAccessItCannotSee(t *testing.T) {
	t.Parallel()
	w := harness.NewWorld(t)
	harness.MustRun(t, w.Command(nil, "guard", "install", w.DB))
	const check = "going round: couchdb"

	withoutDatabase := harness.FakeCouchDB(t, map[string]string{"/_session": `{"userCtx":{"name":"worker","roles":[]}}`})
	by, _ := harness.Doctor(w, nil, "--database", w.DB, "--worker-couchdb-url", withoutDatabase)
	harness.AssertFinding(t, by, check+": "+w.DB, "not checked", "does not exist", "check --worker-couchdb-url")

	withoutSession := httptest.NewServer(http.HandlerFunc(func(rw http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/_session" {
			rw.WriteHeader(http.StatusNotFound)
		}
		_, _ = io.WriteString(rw, "{}")
	}))
	defer withoutSession.Close()
	by, _ = harness.Doctor(w, nil, "--database", w.DB, "--worker-couchdb-url", withoutSession.URL)
	harness.AssertFinding(t, by, check, "not checked", "which user the worker's credentials belong to", "")
	assert.NotContains(t, by, check+": "+w.DB)
}

// awaitFinding repeats doctor until a check has a state and a text.
func awaitFinding(w *harness.World, settings []string, check, state, found string) {
	w.T.Helper()
	leasetest.Eventually(w.T, check+" is "+state, func() error {
		if by, _ := harness.Doctor(w, settings); by[check].State != state || !strings.Contains(by[check].Found, found) {
			return fmt.Errorf("found %+v", by[check])
		}
		return nil
	})
}

func TestDoctorKnowsOfTheRunningSidecar(t *testing.T) {
	t.Parallel()
	w := harness.NewWorld(t)
	w.WithPolicy("delivery.yaml")
	file := w.Policy
	w.Policy = ""
	awaitFinding(w, nil, "policy", "ok", "no policy is configured")

	link, via := harness.Link(t, w.Valkey)
	s := w.StartWith("guarded", nil, []string{"run", "--policy", file}, "FENCERIDER_VALKEY_URL="+via)
	s.WaitReady()
	awaitFinding(w, nil, "policy", "not checked", "a running sidecar has a policy")
	by, _ := harness.Doctor(w, nil, "--policy", file)
	assert.NotContains(t, by, "policy in force")

	harness.MustWrite(t, file, "version: 1\nrabbit: {unmatched: pass}\n")
	awaitFinding(w, []string{"FENCERIDER_POLICY_FILE=" + file}, "policy in force", "not checked", "differs from this file")

	link.SetDown(true)
	link.Cut()
	awaitFinding(w, []string{"FENCERIDER_SOCKET_DIR=" + s.Dir + "/s"}, "running sidecar: lease_store", "warning", "not ready")
}

func TestOpenPortOfRabbitMQIsNotEnoughForReadiness(t *testing.T) {
	t.Parallel()
	for name, tc := range map[string]struct{ hasUser, frozen bool }{
		"frozen": {true, true}, "frozen, without a user": {false, true}, "no node behind a proxy": {true, false},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			w := harness.NewWorld(t)
			broker := *w.AMQP
			if !tc.hasUser {
				broker.User = nil
			}
			link, via := harness.Link(t, &broker)
			s := w.Start("guarded", "FENCERIDER_AMQP_URL="+via)
			s.WaitReady()

			restore := func() { link.Redirect(w.AMQP.Host) }
			if tc.frozen {
				restore = link.HoldReplies()
			} else {
				link.Redirect(harness.FreeAddr(t))
			}
			for _, each := range []*harness.Sidecar{s, w.Start("guarded", "FENCERIDER_AMQP_URL="+via)} {
				leasetest.Eventually(t, "the check of RabbitMQ fails", func() bool {
					_, checks := each.Readiness()
					return strings.Contains(checks, `"name":"rabbitmq","ok":false`)
				})
			}

			restore()
			s.WaitReady()
		})
	}
}

func TestReadOnlyCommandsAcceptTheSameKeysAsWhy(t *testing.T) {
	t.Parallel()
	const page = "https://example.com/a?b=1"
	w := harness.NewWorld(t)
	w.Policy = filepath.Join(t.TempDir(), "policy.yaml")
	harness.MustWrite(t, w.Policy, `version: 1
defaults: {tenant_id: tenant, program_id: program, target_namespace: ns}
rabbit:
  acks:
    - {queue: `+w.Queue+`, identity: {target_id: "{any:body.target}", actor_name: crawler}, acquire: on_delivery}
    - {queue: other, identity: {target_id: "{any:body.target}", actor_name: indexer}, acquire: on_delivery}
`)
	w.Settings = []string{"FENCERIDER_LEASE_ACTOR_NAME=", "FENCERIDER_TTL_DEFAULT=2m"}
	s := w.Start("guarded")
	s.WaitReady()
	_, jobs := harness.StartConsumer(s, w.Queue, 1)
	shows := func(text, command, target string) {
		t.Helper()
		leasetest.Eventually(t, command+" finds "+target, func() error {
			if code, out := s.RunCommand("lease", command, "--target", target); code != 0 || !strings.Contains(out, text) {
				return fmt.Errorf("exit code %d: %s", code, out)
			}
			return nil
		})
	}

	for _, target := range []string{page, "plain"} {
		harness.PublishJobs(w, w.Queue, target)
		d := harness.AwaitJob(w, jobs)
		shows("crawler", "inspect", target)
		shows("crawler", "list", target)

		require.NoError(t, d.Ack(false))
		shows("released", "history", target)
	}
}
