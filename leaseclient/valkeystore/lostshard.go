package valkeystore

import (
	"errors"
	"fmt"
)

// shardLost is the error for a shard that has no marker although its namespace was created.
func shardLost(shard int) error {
	return fmt.Errorf("%w: %s of shard %d; run \"fencerider recover\"", ErrForgotten, noMarker, shard)
}

// refusalOf returns the reason why a script has replied "unavailable". It raises an alert if the shard has lost its marker.
func (s *Store) refusalOf(op string, shard int, a *reply) error {
	if a.first() != noMarker {
		return errors.New(a.first())
	}
	s.alertLostShard(op, shard)
	return shardLost(shard)
}

// alertLostShard raises one alert for each generation that this store has seen open, and has the next
// readiness check begin with the shard.
func (s *Store) alertLostShard(op string, shard int) {
	s.mu.Lock()
	first := s.generationLost != s.generationSeen
	s.generationLost, s.nextProbed = s.generationSeen, shard
	s.mu.Unlock()
	if first {
		s.alert(call{op: op}, unavailable(op, shardLost(shard)))
	}
}
