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

// HasUnsettledCommits reports whether any lock of the namespace has open commits.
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

// OpenCommitCount returns the number of open commits of a lock, from the lease store.
func (w *World) OpenCommitCount(id leaseclient.Identity) int {
	w.T.Helper()
	l, err := w.Store.LoggedOf(w.T.Context(), id.LockKey())
	require.NoError(w.T, err)
	return l.Total
}

// Identity returns the identity of the target with this name, as the sidecars of a world build it.
func Identity(t testing.TB, name string) leaseclient.Identity {
	t.Helper()
	id, err := leaseclient.Identity{TenantID: "tenant", ProgramID: "program", TargetNamespace: "ns", TargetID: name, ActorName: "actor"}.Normalize()
	require.NoError(t, err)
	return id
}

// ValkeyKeys returns the possible keys for a part of a lock in the lease store. The lock is in one of two
// shards, so there is one key for each.
func (w *World) ValkeyKeys(part string, id leaseclient.Identity) []string {
	var out []string
	for shard := range 2 {
		out = append(out, fmt.Sprintf("{%s:s%d}:%s:%s", w.Namespace, shard, part, strings.TrimPrefix(id.LockKey(), leaseclient.LockKeyPrefix)))
	}
	return out
}

// LastToken reads the last fencing token of an identity from the lease store.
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

// Inspect reads a lease from the lease store.
func (w *World) Inspect(id string) leaseclient.Lease {
	w.T.Helper()
	// A worker of the test may still ask while the test ends.
	ctx := context.WithoutCancel(w.T.Context())
	in, err := w.Store.Inspect(ctx, leaseclient.InspectRequest{LeaseID: id, Deadline: time.Now().Add(5 * time.Second)})
	require.NoError(w.T, err)
	return in.Lease
}

// Quarantined returns the output of `fencerider quarantine list`.
func (w *World) Quarantined() []map[string]any {
	w.T.Helper()
	var out []byte
	// The command has 5 s to reach the store, and a nemesis can starve the link to it for longer.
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

// InvalidateLease force-releases or revokes the lease of an identity, as an administrator would, and returns
// the lease.
func (w *World) InvalidateLease(id leaseclient.Identity, to leaseclient.State) leaseclient.Lease {
	w.T.Helper()
	l, err := w.TryInvalidateLease(id, to)
	require.NoError(w.T, err)
	return *l
}

// TryInvalidateLease does the same as take, but returns an error when the lease has ended.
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
