package why

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/fence/policy"
	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/leaseclient/journalstore"
	"github.com/starintel/fencerider/leaseclient/leasetest"
	"github.com/starintel/fencerider/leaseclient/valkeystore"
	"github.com/starintel/fencerider/proxy/roster"
)

func TestExplainFindsLocksOfKeyWithinOwnerAndScope(t *testing.T) {
	store, err := valkeystore.Open(valkeystore.Options{URL: leasetest.Service(t, "FENCERIDER_TEST_VALKEY_URL"), Namespace: leaseclient.NewID("fencerider")})
	require.NoError(t, err)
	defer store.Close()
	_, err = store.Init(t.Context(), valkeystore.InitOptions{Shards: 2})
	require.NoError(t, err)
	// No holder writes a report, and the policy knows neither namespace nor actor.
	p, err := policy.Parse([]byte(`{version: 2, defaults: {tenant_id: t, program_id: p}, couch: {rules: [
		{database: "*", identity: {target_namespace: "{database}", actor_name: "{doc.actor}", target_id: "host-{doc.host}"}}]}}`), policy.ParseOptions{})
	require.NoError(t, err)
	for actor, principal := range map[string]string{"crawler": "me", "scanner": "them", "hidden": "me"} {
		_, err := store.Acquire(t.Context(), leaseclient.AcquireRequest{
			Call:     leaseclient.Call{RequestID: "request", Deadline: time.Now().Add(time.Minute)},
			Identity: p.Complete(leaseclient.Identity{TargetNamespace: "pages", TargetID: "host-a", ActorName: actor}),
			Owner:    leaseclient.Owner{PrincipalID: principal, ClientID: "client", CredentialID: "key", InstanceID: "instance"},
			TTL:      2 * time.Minute, ExecutionID: "execution", JobID: "job", TraceID: "trace",
		})
		require.NoError(t, err)
	}
	e := Explainer{Store: store, Journal: journalstore.New(store), Policy: func() *policy.Policy { return p }, Principal: "me", Covers: func(id leaseclient.Identity) bool { return id.ActorName != "hidden" }}
	lock := func(actor string) leaseclient.Identity {
		return p.Complete(leaseclient.Identity{TargetNamespace: "pages", TargetID: "host-a", ActorName: actor})
	}
	waits := []roster.Wait{{Identity: lock("crawler")}, {Identity: lock("scanner")}, {Identity: lock("hidden")}, {Identity: lock("free")}}
	want := map[leaseclient.Identity]string{lock("crawler"): "instance of me (host not reported)", lock("scanner"): "another owner"}
	assert.Equal(t, want, e.Holders(t.Context(), waits), "holders are named only within the asker's owner and scope")
	for _, c := range []struct {
		target, actor string
		all           bool
		want          string
	}{
		{"A", "", false, "crawler:me scanner:"},
		{"host-a", "Crawler", false, "crawler:me"},
		{"a", "", true, "crawler:me hidden:me scanner:them"},
		{"b", "", true, ""},
	} {
		e.AllOwners = c.all
		a, err := e.Explain(t.Context(), Question{Text: c.target, Within: policy.Pattern{ActorName: c.actor}})
		var got []string
		for _, l := range a.Locks {
			got = append(got, fmt.Sprint(l.Identity.ActorName, ":", l.Holder.Principal))
		}
		slices.Sort(got)
		if assert.NoError(t, err, "%+v: %v", c, got) {
			assert.Equal(t, c.want, strings.Join(got, " "), "%+v: %v", c, got)
		}
	}
}
