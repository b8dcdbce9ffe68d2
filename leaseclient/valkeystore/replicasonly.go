package valkeystore

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/valkey-io/valkey-go"

	"github.com/starintel/fencerider/leaseclient"
)

// replicasOnlyName is how error messages refer to [Options].ReplicasOnly.
const replicasOnlyName = "ReplicasOnly (FENCERIDER_VALKEY_DURABILITY=replicas)"

// checkReplicasOnly validates the options that ReplicasOnly depends on. Without a registry that
// reserves tokens, a server with no disk could issue a fencing token twice. Without a required
// replica, two primaries could accept writes at once.
func (o Options) checkReplicasOnly() error {
	_, reserves := o.Registry.(leaseclient.Reserver)
	switch {
	case !o.ReplicasOnly:
		return nil
	case !reserves:
		return &leaseclient.InvalidError{Field: replicasOnlyName, Reason: "needs the registry (FENCERIDER_REGISTRY=couchdb)"}
	case o.MinReplicas < 0:
		return &leaseclient.InvalidError{Field: replicasOnlyName, Reason: "needs at least one replica (FENCERIDER_VALKEY_MIN_REPLICAS)"}
	}
	return nil
}

// checkFormatOfReplicasOnly returns an error if ReplicasOnly is set and the namespace is older than
// format 3. Older formats can't resume automatically after data loss.
func (s *Store) checkFormatOfReplicasOnly(op string, format int) error {
	if !s.opts.ReplicasOnly || format >= reservedFormat {
		return nil
	}
	return unavailable(op, leaseclient.ErrNeedsUpgrade)
}

// waitForReplicas waits until the required replicas have acknowledged all writes made on connection
// c. The replicas don't need to have written them to disk.
func (s *Store) waitForReplicas(ctx context.Context, c valkey.DedicatedClient, limit time.Duration) error {
	need := int64(s.requiredReplicas())
	replicas, err := c.Do(ctx, c.B().Wait().Numreplicas(need).Timeout(limit.Milliseconds()).Build()).AsInt64()
	switch {
	case err != nil:
		return fmt.Errorf("wait for replicas: %w", err)
	case replicas < need:
		return fmt.Errorf("wait for replicas: only %d of %d required replicas %w", replicas, need, errUnconfirmed)
	}
	return nil
}

// checkReplicationSupport returns an error if the server doesn't allow WAIT, or if its INFO omits
// the fields needed to detect restarts and failovers. Other errors are ignored here, and surface on
// the next call.
func checkReplicationSupport(ctx context.Context, op string, client valkey.Client) error {
	// With these arguments WAIT returns at once, so it needs no dedicated connection.
	err := client.Do(ctx, client.B().Arbitrary("WAIT").Args("0", "1").Build()).Error()
	e, replied := errors.AsType[*valkey.ValkeyError](err)
	lacksWait := denied(err) || replied && strings.Contains(e.Error(), "unknown command")
	info, err := client.Do(ctx, client.B().Info().Section("server", "replication").Build()).ToString()
	shows := func(field string) bool { return strings.Contains(info, "\n"+field+":") }
	hidesHistory := err == nil && !(shows("run_id") && shows("master_replid") && shows("master_replid2"))
	if lacksWait || hidesHistory {
		return &leaseclient.Error{Code: leaseclient.CodeUnavailable, Op: op, Detail: "no lease can be acquired on this server", Err: leaseclient.ErrNoWait}
	}
	return nil
}

// runsWithoutAOF reports whether the server has its append-only file turned off and the operator
// has allowed that with ReplicasOnly.
func (s *Store) runsWithoutAOF(ctx context.Context, node valkey.Client) bool {
	if !s.opts.ReplicasOnly {
		return false
	}
	info, err := serverInfo(ctx, node)
	return err == nil && info["aof_enabled"] != "1"
}
