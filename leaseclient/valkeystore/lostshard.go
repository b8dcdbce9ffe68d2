package valkeystore

import (
	"errors"
	"fmt"

	"github.com/starintel/fencerider/leaseclient"
)

// noRegistryText is the message that scripts return when Valkey has restarted and the client has no
// registry with which to check for data loss.
const noRegistryText = "the lease store may have forgotten, and there is no registry to prove it by"

// errShardLost returns the error for a shard whose data Valkey has lost. The namespace was
// initialized, but the shard's marker (its metadata hash) is missing.
func errShardLost(shard int) error {
	return fmt.Errorf("%w: %s for shard %d; run \"fencerider recover --reason data-loss\"", ErrForgotten, noMarkerText, shard)
}

// refusalOf converts a script's "unavailable" reply into an error. It also raises an alert if the
// shard needs to be recovered.
func (s *Store) refusalOf(op string, shard int, a *reply) error {
	var cause error
	switch a.first() {
	case noMarkerText:
		cause = errShardLost(shard)
	case noRegistryText:
		cause = leaseclient.ErrUnproved
	default:
		return errors.New(a.first())
	}
	s.alertLostShard(op, shard, cause)
	return cause
}

// alertLostShard raises an alert for a shard that needs to be recovered, and makes the next
// readiness check start with that shard. It doesn't alert again until the namespace has been
// recovered or recreated. It also doesn't alert if this store has never seen the namespace open.
func (s *Store) alertLostShard(op string, shard int, cause error) {
	s.mu.Lock()
	first := s.generationLost != s.generationSeen
	s.generationLost, s.nextProbed = s.generationSeen, shard
	s.mu.Unlock()
	if first {
		s.alert(call{op: op}, unavailable(op, cause))
	}
}
