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

// server starts the sidecar of a server whose writes name leases of StarIntel.
func (w *oneLock) server(settings ...string) *harness.Sidecar {
	w.T.Helper()
	w.WithPolicy("borrow.yaml")
	s := w.Start("guarded", settings...)
	s.Ready()
	return s
}

// namingLease returns a JSON object that names a lease, with more fields.
func namingLease(l *leasetest.StarIntelLease, more ...string) string {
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

func TestWritePassesExactlyWhileTheLeaseThatItNamesIsCurrent(t *testing.T) {
	t.Parallel()
	w := newOneLock(t, "guarded")
	server, id := w.server(w.setting), w.identity("one")
	former := w.grant(id, time.Hour)
	server.Wrote("first", namingLease(former))
	w.end(former)
	current := w.grant(id, time.Hour)

	server.Wrote("second", namingLease(current))
	server.Worker().Confirmed(namingLease(current))
	assert.Equal(t, current, w.there(id), "StarIntel's record after the writes")

	wrongToken := *current
	wrongToken.Token++
	for _, body := range []string{namingLease(former), namingLease(&wrongToken), fmt.Sprintf(`{"target_id":%q}`, id.TargetID)} {
		assert.Equal(t, "lease_lost", refusalOf(server, http.MethodPut, "/stale", body), body)
		assert.True(t, server.Worker().Refused(body), body)
	}
	refusalOf(server, http.MethodPost, "/_bulk_docs", `{"docs":[`+namingLease(current, `"_id":"row"`)+","+namingLease(former, `"_id":"stale"`)+"]}")

	assert.EqualValues(t, former.Token, w.Stamp("first"))
	assert.EqualValues(t, current.Token, w.Stamp("second"))
	assert.EqualValues(t, current.Token, w.Stamp("row"))
	w.Direct(http.MethodGet, "/stale", "", http.StatusNotFound)
	assert.Equal(t, fmt.Sprint(namingLease(current), "/", current.Token), harness.Bodies(w.Received()))
}

func TestStoredDocumentLendsItsLeaseToNobody(t *testing.T) {
	t.Parallel()
	w := newOneLock(t, "guarded")
	server, l := w.server(w.setting), w.grant(w.identity("one"), time.Hour)
	server.Wrote("doc", namingLease(l))
	rev := fmt.Sprint(w.Get("doc")["_rev"])
	tombstone := fmt.Sprintf(`"_id":"doc","_rev":%q,"_deleted":true`, rev)

	assert.Equal(t, "lease_lost", refusalOf(server, http.MethodDelete, "/doc?rev="+rev, ""))
	assert.Equal(t, "lease_lost", refusalOf(server, http.MethodPut, "/doc/attachment?rev="+rev, "text"))
	assert.Equal(t, "lease_lost", refusalOf(server, http.MethodPut, "/doc", "{"+tombstone+"}"))
	refusalOf(server, http.MethodPost, "/_bulk_docs", `{"docs":[{`+tombstone+"}]}")
	assert.Equal(t, rev, w.Get("doc")["_rev"])

	assert.Empty(t, refusalOf(server, http.MethodPut, "/doc", namingLease(l, tombstone)), "a tombstone that names the lease")
	w.Direct(http.MethodGet, "/doc", "", http.StatusNotFound)
}

func TestServerWritesBesideTheActorUntilItsAcknowledgement(t *testing.T) {
	t.Parallel()
	w := newOneLock(t, "guarded")
	jobs, target := "bbp."+w.Queue, w.Namespace+":one"
	_, actor, deliveries := w.actorOf(jobs, w.Queue+"-documents")
	w.WithPolicy("borrow.yaml")
	policy, err := os.ReadFile(w.Policy)
	require.NoError(t, err)
	harness.MustWrite(t, w.Policy, strings.Replace(string(policy), "tenant, program_id: program, target_namespace: ns, actor_name: actor",
		"tenant-main, program_id: program-a, target_namespace: starintel-target, actor_name: bbp", 1))
	server := w.Start("guarded", w.setting)
	server.Ready()
	l := w.grant(targetOfStarIntel(t, target), time.Hour)

	server.Wrote("accepted", namingLease(l))
	w.dispatch(jobs, target, l)
	job := nextJob(t, deliveries)
	server.Wrote("running", namingLease(l))
	w.result(actor, target)
	require.NoError(t, job.Ack(false))
	leasetest.Eventually(t, "the target is free", func() bool { return w.there(*l.Identity) == nil })

	assert.Equal(t, "lease_lost", refusalOf(server, http.MethodPut, "/late", namingLease(l)))
	w.Direct(http.MethodGet, "/late", "", http.StatusNotFound)
	results := w.Received()
	require.Len(t, results, 1)
	assert.Equal(t, l.LeaseID, results[0].Headers["x-fence-lease-id"], "the lease of the actor's result")
}

// The replica misses the end of a lease and the grant of its successor, so StarIntel has the former lease again.
func TestBorrowedLeaseThatAFailoverRevivesWritesNothing(t *testing.T) {
	t.Parallel()
	primary := harness.NewStore(t, "--repl-diskless-sync-delay", "0")
	cut := leasetest.NewLink(t, primary.Addr)
	replica := replicaOf(t, cut.Addr())
	w := &oneLock{World: primary.World(), setting: "FENCERIDER_STARINTEL_PREFIX=" + leasetest.StarIntelPrefix}
	w.star = leasetest.StarIntel{Client: w.Admin, Prefix: leasetest.StarIntelPrefix}
	before := w.server(w.setting)
	revived, surviving := w.grant(w.identity("revived"), time.Hour), w.grant(w.identity("surviving"), time.Hour)
	before.Wrote("by-revived", namingLease(revived))
	before.Wrote("by-surviving", namingLease(surviving))
	primary.Do("SET", "replicated", "yes")
	leasetest.Eventually(t, "the replica has both leases", func() bool {
		text, _ := replica.Text("GET", "replicated")
		return text == "yes"
	})

	cut.Down(true)
	w.end(revived)
	successor := w.grant(*revived.Identity, time.Hour)
	before.Wrote("by-successor", namingLease(successor))
	primary.Kill()
	replica.Do("REPLICAOF", "NO", "ONE")
	promoted, err := replica.Client()
	require.NoError(t, err)
	t.Cleanup(promoted.Close)
	w.star.Client = promoted
	require.Equal(t, revived.LeaseID, w.there(*revived.Identity).LeaseID)
	after := w.server(w.setting, "FENCERIDER_VALKEY_URL="+replica.URL().String())

	after.Wrote("surviving-again", namingLease(surviving))
	assert.Equal(t, "lease_lost", refusalOf(after, http.MethodPut, "/stale", namingLease(revived)))

	w.end(revived)
	next := w.grant(*revived.Identity, time.Hour)
	if next.Token == successor.Token {
		assert.Equal(t, "lease_lost", refusalOf(after, http.MethodPut, "/stale", namingLease(next)), "a repeated token")
		w.end(next)
		next = w.grant(*revived.Identity, time.Hour)
	}
	after.Wrote("by-next", namingLease(next))
	assert.Greater(t, w.Stamp("by-next"), w.Stamp("by-successor"))
	w.Direct(http.MethodGet, "/stale", "", http.StatusNotFound)
}

func TestPolicyWithAdoptNamesTheMissingPrefix(t *testing.T) {
	t.Parallel()
	const missing = "FENCERIDER_STARINTEL_PREFIX is not set"
	w := newOneLock(t, "guarded")
	server := w.server()
	doctor := func(settings ...string) string {
		out, _ := w.Command(settings, "doctor").CombinedOutput()
		return string(out)
	}

	leasetest.Eventually(t, "the log names the setting", func() bool { return strings.Contains(server.Logs(), missing) })
	assert.Contains(t, doctor(), missing)
	assert.NotContains(t, doctor(w.setting), missing)

	a, err := server.Put("doc", namingLease(w.grant(w.identity("one"), time.Hour)))
	require.NoError(t, err)
	assert.Contains(t, a.Body, missing)
	w.Direct(http.MethodGet, "/doc", "", http.StatusNotFound)
}

func TestStampsCarryTheIDsOfTheDispatch(t *testing.T) {
	t.Parallel()
	for _, shipped := range []string{"starintel.yaml", "starintel-one-lock.yaml"} {
		t.Run(shipped, func(t *testing.T) {
			t.Parallel()
			w := newOneLock(t, "guarded")
			jobs, target := "bbp."+w.Queue, w.Namespace+":one"
			_, actor, deliveries := w.actorUnder(filepath.Join("deploy/policies", shipped), jobs, w.Queue+"-documents")
			body := fmt.Sprintf(`{"_id":%q,"extensions":{"target_execution_id":"target-execution:0A1b","target_trace_id":"01K7TRACE"}}`, target)

			require.NoError(t, w.Channel.PublishWithContext(t.Context(), "", jobs, true, false, amqp091.Publishing{Body: []byte(body)}))
			nextJob(t, deliveries)
			w.result(actor, target)

			results := w.Received()
			require.Len(t, results, 1)
			assert.Equal(t, "target-execution:0A1b", results[0].Headers["x-fence-execution-id"])
			assert.Equal(t, "01K7TRACE", results[0].Headers["x-fence-trace-id"])
		})
	}
}
