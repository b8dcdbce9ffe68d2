package e2e

import (
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

// bodyWithLease returns a JSON object that names a lease, with more fields.
func bodyWithLease(l *leasetest.StarIntelLease, more ...string) string {
	named := fmt.Sprintf(`"target_id":%q,"lease_id":%q,"fencing_token":%d`, l.Identity.TargetID, l.LeaseID, l.Token)
	return "{" + strings.Join(append(more, named), ",") + "}"
}

// refusalOf sends a request to a sidecar's CouchDB listener, and returns the code of the refusal; empty for none.
func refusalOf(s *harness.Sidecar, method, path, body string) string {
	s.World.T.Helper()
	a, err := s.World.Do("http://"+s.Couch, method, path, body)
	require.NoError(s.World.T, err)
	return a.Header.Get("Fencerider-Code")
}

func TestWriteWithLeaseIDPassesOnlyWhileLeaseIsCurrent(t *testing.T) {
	t.Parallel()
	w := harness.NewSharedLockWorld(t, "guarded")
	server, id := w.StartServerSidecar(w.Setting), w.Identity("one")
	former := w.Grant(id, time.Hour)
	server.MustPut("first", bodyWithLease(former))
	w.EndLease(former)
	current := w.Grant(id, time.Hour)

	server.MustPut("second", bodyWithLease(current))
	server.Worker().MustPublish(bodyWithLease(current))
	assert.Equal(t, current, w.StarIntelHolder(id), "StarIntel's record after the writes")

	wrongToken := *current
	wrongToken.Token++
	for _, body := range []string{bodyWithLease(former), bodyWithLease(&wrongToken), fmt.Sprintf(`{"target_id":%q}`, id.TargetID)} {
		assert.Equal(t, "lease_lost", refusalOf(server, http.MethodPut, "/stale", body), body)
		assert.True(t, server.Worker().PublishFails(body), body)
	}
	refusalOf(server, http.MethodPost, "/_bulk_docs", `{"docs":[`+bodyWithLease(current, `"_id":"row"`)+","+bodyWithLease(former, `"_id":"stale"`)+"]}")

	assert.EqualValues(t, former.Token, w.DocumentToken("first"))
	assert.EqualValues(t, current.Token, w.DocumentToken("second"))
	assert.EqualValues(t, current.Token, w.DocumentToken("row"))
	w.Direct(http.MethodGet, "/stale", "", http.StatusNotFound)
	assert.Equal(t, fmt.Sprint(bodyWithLease(current), "/", current.Token), harness.Bodies(w.DrainQueue()))
}

func TestLeaseInStoredDocumentCannotBeBorrowed(t *testing.T) {
	t.Parallel()
	w := harness.NewSharedLockWorld(t, "guarded")
	server, l := w.StartServerSidecar(w.Setting), w.Grant(w.Identity("one"), time.Hour)
	server.MustPut("doc", bodyWithLease(l))
	rev := fmt.Sprint(w.Get("doc")["_rev"])
	tombstone := fmt.Sprintf(`"_id":"doc","_rev":%q,"_deleted":true`, rev)

	assert.Equal(t, "lease_lost", refusalOf(server, http.MethodDelete, "/doc?rev="+rev, ""))
	assert.Equal(t, "lease_lost", refusalOf(server, http.MethodPut, "/doc/attachment?rev="+rev, "text"))
	assert.Equal(t, "lease_lost", refusalOf(server, http.MethodPut, "/doc", "{"+tombstone+"}"))
	refusalOf(server, http.MethodPost, "/_bulk_docs", `{"docs":[{`+tombstone+"}]}")
	assert.Equal(t, rev, w.Get("doc")["_rev"])

	assert.Empty(t, refusalOf(server, http.MethodPut, "/doc", bodyWithLease(l, tombstone)), "a tombstone that names the lease")
	w.Direct(http.MethodGet, "/doc", "", http.StatusNotFound)
}

func TestServerSharesTheActorsLeaseUntilTheAck(t *testing.T) {
	t.Parallel()
	w := harness.NewSharedLockWorld(t, "guarded")
	jobs, target := "bbp."+w.Queue, w.Namespace+":one"
	_, actor, deliveries := w.StartActor(jobs, w.Queue+"-documents")
	w.WithPolicy("borrow.yaml")
	policy, err := os.ReadFile(w.Policy)
	require.NoError(t, err)
	harness.MustWrite(t, w.Policy, strings.Replace(string(policy), "tenant, program_id: program, target_namespace: ns, actor_name: actor",
		"tenant-main, program_id: program-a, target_namespace: starintel-target, actor_name: bbp", 1))
	server := w.Start("guarded", w.Setting)
	server.WaitReady()
	l := w.Grant(harness.TargetOfStarIntel(t, target), time.Hour)

	server.MustPut("accepted", bodyWithLease(l))
	w.Dispatch(jobs, target, l)
	job := harness.NextJob(t, deliveries)
	server.MustPut("running", bodyWithLease(l))
	w.PublishResult(actor, target)
	require.NoError(t, job.Ack(false))
	leasetest.Eventually(t, "the target is free", func() bool { return w.StarIntelHolder(*l.Identity) == nil })

	assert.Equal(t, "lease_lost", refusalOf(server, http.MethodPut, "/late", bodyWithLease(l)))
	w.Direct(http.MethodGet, "/late", "", http.StatusNotFound)
	results := w.DrainQueue()
	require.Len(t, results, 1)
	assert.Equal(t, l.LeaseID, results[0].Headers["x-fence-lease-id"], "the lease of the actor's result")
}

// The replica misses the end of a lease and the grant of its successor, so StarIntel has the former lease again.
func TestBorrowedLeaseThatAFailoverRevivesWritesNothing(t *testing.T) {
	t.Parallel()
	primary := harness.NewStore(t, "--repl-diskless-sync-delay", "0")
	cut := leasetest.NewLink(t, primary.Addr)
	replica := replicaOf(t, cut.Addr())
	w := &harness.SharedLockWorld{World: primary.World(), Setting: "FENCERIDER_STARINTEL_PREFIX=" + leasetest.StarIntelPrefix}
	w.StarIntel = leasetest.StarIntel{Client: w.Admin, Prefix: leasetest.StarIntelPrefix}
	before := w.StartServerSidecar(w.Setting)
	revived, surviving := w.Grant(w.Identity("revived"), time.Hour), w.Grant(w.Identity("surviving"), time.Hour)
	before.MustPut("by-revived", bodyWithLease(revived))
	before.MustPut("by-surviving", bodyWithLease(surviving))
	primary.Do("SET", "replicated", "yes")
	leasetest.Eventually(t, "the replica has both leases", func() bool {
		text, _ := replica.DoString("GET", "replicated")
		return text == "yes"
	})

	cut.SetDown(true)
	w.EndLease(revived)
	successor := w.Grant(*revived.Identity, time.Hour)
	before.MustPut("by-successor", bodyWithLease(successor))
	primary.Kill()
	replica.Do("REPLICAOF", "NO", "ONE")
	promoted, err := replica.Client()
	require.NoError(t, err)
	t.Cleanup(promoted.Close)
	w.StarIntel.Client = promoted
	require.Equal(t, revived.LeaseID, w.StarIntelHolder(*revived.Identity).LeaseID)
	after := w.StartServerSidecar(w.Setting, "FENCERIDER_VALKEY_URL="+replica.URL().String())

	after.MustPut("surviving-again", bodyWithLease(surviving))
	assert.Equal(t, "lease_lost", refusalOf(after, http.MethodPut, "/stale", bodyWithLease(revived)))

	w.EndLease(revived)
	next := w.Grant(*revived.Identity, time.Hour)
	if next.Token == successor.Token {
		assert.Equal(t, "lease_lost", refusalOf(after, http.MethodPut, "/stale", bodyWithLease(next)), "a repeated token")
		w.EndLease(next)
		next = w.Grant(*revived.Identity, time.Hour)
	}
	after.MustPut("by-next", bodyWithLease(next))
	assert.Greater(t, w.DocumentToken("by-next"), w.DocumentToken("by-successor"))
	w.Direct(http.MethodGet, "/stale", "", http.StatusNotFound)
}

func TestPolicyWithAdoptNamesTheMissingPrefix(t *testing.T) {
	t.Parallel()
	const missing = "FENCERIDER_STARINTEL_PREFIX is not set"
	w := harness.NewSharedLockWorld(t, "guarded")
	server := w.StartServerSidecar()
	doctor := func(settings ...string) string {
		out, _ := w.Command(settings, "doctor").CombinedOutput()
		return string(out)
	}

	leasetest.Eventually(t, "the log names the setting", func() bool { return strings.Contains(server.Logs(), missing) })
	assert.Contains(t, doctor(), missing)
	assert.NotContains(t, doctor(w.Setting), missing)

	a, err := server.Put("doc", bodyWithLease(w.Grant(w.Identity("one"), time.Hour)))
	require.NoError(t, err)
	assert.Contains(t, a.Body, missing)
	w.Direct(http.MethodGet, "/doc", "", http.StatusNotFound)
}

func TestStampsCarryTheIDsOfTheDispatch(t *testing.T) {
	t.Parallel()
	for _, shipped := range []string{"starintel.yaml", "starintel-one-lock.yaml"} {
		t.Run(shipped, func(t *testing.T) {
			t.Parallel()
			w := harness.NewSharedLockWorld(t, "guarded")
			jobs, target := "bbp."+w.Queue, w.Namespace+":one"
			_, actor, deliveries := w.StartActorWithPolicy(filepath.Join("deploy/policies", shipped), jobs, w.Queue+"-documents")
			body := fmt.Sprintf(`{"_id":%q,"extensions":{"target_execution_id":"target-execution:0A1b","target_trace_id":"01K7TRACE"}}`, target)

			require.NoError(t, w.Channel.PublishWithContext(t.Context(), "", jobs, true, false, amqp091.Publishing{Body: []byte(body)}))
			harness.NextJob(t, deliveries)
			w.PublishResult(actor, target)

			results := w.DrainQueue()
			require.Len(t, results, 1)
			assert.Equal(t, "target-execution:0A1b", results[0].Headers["x-fence-execution-id"])
			assert.Equal(t, "01K7TRACE", results[0].Headers["x-fence-trace-id"])
		})
	}
}
