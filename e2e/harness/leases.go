package harness

import (
	"context"
	"encoding/json"
	"fmt"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

// HasUnsettledCommits reports whether any lock in the world's namespace has commits (writes that
// Valkey has accepted) that aren't finished yet.
func (w *World) HasUnsettledCommits() bool {
	w.T.Helper()
	for shard := range w.shards() {
		key := fmt.Sprintf("{%s:s%d}:unsettled", w.Namespace, shard)
		n, err := w.Admin.Do(w.T.Context(), w.Admin.B().Zcard().Key(key).Build()).AsInt64()
		require.NoError(w.T, err)
		if n > 0 {
			return true
		}
	}
	return false
}

// OpenCommitCount returns the number of unfinished commits in the commit log of id's lock.
func (w *World) OpenCommitCount(id leaseclient.Identity) int {
	w.T.Helper()
	l, err := w.Store.LoggedOf(w.T.Context(), id.LockKey())
	require.NoError(w.T, err)
	return l.Total
}

// Identity returns the full lease identity for the key name, with the same tenant, program,
// namespace and actor that the test sidecars use.
func Identity(t testing.TB, name string) leaseclient.Identity {
	t.Helper()
	id, err := leaseclient.Identity{TenantID: "tenant", ProgramID: "program", TargetNamespace: "ns", TargetID: name, ActorName: "actor"}.Normalize()
	require.NoError(t, err)
	return id
}

// ValkeyKeys returns the Valkey keys under which one part of a lock's state, such as "fence", might
// be stored. The lock can be in either of the namespace's two shards, so the result has one
// candidate per shard.
func (w *World) ValkeyKeys(part string, id leaseclient.Identity) []string {
	var out []string
	for shard := range 2 {
		out = append(out, fmt.Sprintf("{%s:s%d}:%s:%s", w.Namespace, shard, part, strings.TrimPrefix(id.LockKey(), leaseclient.LockKeyPrefix)))
	}
	return out
}

// LastToken returns the latest fencing token that the lease store has issued for id, or 0 if it has
// issued none.
func (w *World) LastToken(id leaseclient.Identity) uint64 {
	w.T.Helper()
	for _, key := range w.ValkeyKeys("fence", id) {
		s, err := w.Admin.Do(w.T.Context(), w.Admin.B().Hget().Key(key).Field("token").Build()).ToString()
		if err != nil {
			continue
		}
		n, err := strconv.ParseUint(s, 10, 64)
		require.NoError(w.T, err)
		return n
	}
	return 0
}

// Inspect reads the lease with the given ID from the lease store.
func (w *World) Inspect(id string) leaseclient.Lease {
	w.T.Helper()
	// Ignore cancellation, because a worker goroutine may still call Inspect while the test is
	// shutting down.
	ctx := context.WithoutCancel(w.T.Context())
	in, err := w.Store.Inspect(ctx, leaseclient.InspectRequest{LeaseID: id, Deadline: time.Now().Add(5 * time.Second)})
	require.NoError(w.T, err)
	return in.Lease
}

// Quarantined runs `fencerider quarantine list --json` and returns the decoded rows.
func (w *World) Quarantined() []map[string]any {
	w.T.Helper()
	var out []byte
	// Retry on timeouts. The command has only 5 s to reach Valkey, and a fault injection test can
	// slow the connection down for longer than that.
	leasetest.Eventually(w.T, "the store answers in time", func() (err error) {
		out, err = w.Command(nil, "quarantine", "list", "--json").Output()
		if late := strings.Contains(Stderr(err), "deadline exceeded"); !late {
			require.NoError(w.T, err, Stderr(err))
		}
		return err
	})
	var rows []map[string]any
	require.NoError(w.T, json.Unmarshal(out, &rows), "%s", out)
	return rows
}

// InvalidateLease force-releases or revokes the current lease of id, as an administrator would. to
// selects the operation. It returns the lease as it was beforehand.
func (w *World) InvalidateLease(id leaseclient.Identity, to leaseclient.State) leaseclient.Lease {
	w.T.Helper()
	l, err := w.TryInvalidateLease(id, to)
	require.NoError(w.T, err)
	return *l
}

// TryInvalidateLease is like [World.InvalidateLease], but returns an error instead of failing the
// test, for example if the lease is no longer active.
func (w *World) TryInvalidateLease(id leaseclient.Identity, to leaseclient.State) (*leaseclient.Lease, error) {
	call := leaseclient.Call{RequestID: leaseclient.NewID("request"), Deadline: time.Now().Add(10 * time.Second)}
	seen, err := w.Store.Inspect(w.T.Context(), leaseclient.InspectRequest{Identity: id, Deadline: call.Deadline})
	if err != nil {
		return nil, err
	}
	_, err = w.Store.Invalidate(w.T.Context(), leaseclient.InvalidateRequest{
		Call: call, To: to, Identity: id, LeaseID: seen.Lease.LeaseID, Token: seen.Lease.Token,
		Admin:  leaseclient.Owner{PrincipalID: "admin", ClientID: "admin", CredentialID: "key_admin", InstanceID: "instance_admin"},
		Reason: "it misbehaves", CorrelationID: leaseclient.NewID("corr"), DecisionID: leaseclient.NewID("decision"),
	})
	return &seen.Lease, err
}

// LeaseState returns the state of a target's lease in the lease store. It is empty when there is no lease.
func LeaseState(w *World, name string) leaseclient.State {
	w.T.Helper()
	in, err := w.Store.Inspect(w.T.Context(), leaseclient.InspectRequest{Identity: Identity(w.T, name), Deadline: time.Now().Add(5 * time.Second)})
	if leaseclient.CodeOf(err) == leaseclient.CodeNotFound {
		return ""
	}
	require.NoError(w.T, err)
	return in.Lease.State
}

// LeaseIDOfEvent returns the lease id in an event.
func LeaseIDOfEvent(event map[string]any) any {
	l, _ := event["lease"].(map[string]any)
	return l["lease_id"]
}
