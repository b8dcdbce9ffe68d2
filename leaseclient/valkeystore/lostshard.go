package valkeystore

import (
	"errors"
	"fmt"

	"github.com/starintel/fencerider/leaseclient"
)

// noRegistryText is the text by which scripts refuse a client without a registry after a restart.
const noRegistryText = "the lease store may have forgotten, and there is no registry to prove it by"

// errShardLost is the error for a shard that has no marker although its namespace was created.
func errShardLost(shard int) error {
	return fmt.Errorf("%w: %s of shard %d; run \"fencerider recover --reason data-loss\"", ErrForgotten, noMarkerText, shard)
}

// refusalOf returns the reason why a script has replied "unavailable". It raises an alert if the shard needs a recovery.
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

// alertLostShard raises one alert for each generation that this store has seen open, and has the next
// readiness check begin with the shard.
func (s *Store) alertLostShard(op string, shard int, cause error) {
	s.mu.Lock()
	first := s.generationLost != s.generationSeen
	s.generationLost, s.nextProbed = s.generationSeen, shard
	s.mu.Unlock()
	if first {
		s.alert(call{op: op}, unavailable(op, cause))
	}
}
