package valkeystore

import (
	"errors"
	"fmt"

	"github.com/starintel/fencerider/leaseclient"
)

// AlertKind is the kind of problem that an [Alert] reports.
type AlertKind string

// These are all the alert kinds that a [Store] raises.
const (
	// AlertCorrupt reports a corrupt record in Valkey. The record is left unchanged, its lock is
	// listed as corrupt, and no lease is granted on that lock.
	AlertCorrupt AlertKind = "corrupt"
	// AlertExhausted reports that a lock has run out of fencing tokens.
	AlertExhausted AlertKind = "exhausted"
	// AlertClock reports that the Valkey server's clock has jumped or stalled, or is behind fencing
	// tokens that were derived from it earlier.
	AlertClock AlertKind = "clock"
	// AlertForgotten reports that Valkey has lost acknowledged writes. The namespace, or the lost
	// shard, is closed until an operator recovers it. Without a registry, every Valkey restart is
	// treated as such a loss.
	AlertForgotten AlertKind = "forgotten"
	// AlertHealed reports that Valkey has lost acknowledged writes, but that work can continue
	// safely without a recovery. The alert's error describes what was lost.
	AlertHealed AlertKind = "healed"
	// AlertReplay reports that Valkey will lose the store's writes when it next starts, because its
	// ACL prevents it from replaying the append-only file. No data has been lost yet.
	AlertReplay AlertKind = "replay"
	// AlertRegistryLost reports that the registry lost its record of which fencing token ranges are
	// reserved, and that the record was restored from Valkey.
	AlertRegistryLost AlertKind = "registry_lost"
)

// AlertKinds returns every [AlertKind].
func AlertKinds() []AlertKind {
	return []AlertKind{AlertCorrupt, AlertExhausted, AlertClock, AlertForgotten, AlertReplay, AlertHealed, AlertRegistryLost}
}

// Alert is a problem that an operator must know about.
type Alert struct {
	Kind AlertKind
	// Op is the operation that found the problem.
	Op string
	// Identity is the identity of the request, or the zero value if it had none.
	Identity leaseclient.Identity
	// Err describes the problem, for the log.
	Err error
}

// errHealed is wrapped by the error of an [AlertHealed].
var errHealed = errors.New("the lease store lost data, but work continues safely with higher fencing tokens")

// alertHealed raises an [AlertHealed]. The formatted message describes the data that Valkey lost.
func (s *Store) alertHealed(c call, format string, args ...any) {
	s.alert(c, fmt.Errorf("%w: %s", errHealed, fmt.Sprintf(format, args...)))
}

// alert passes err to [Options].OnAlert if err corresponds to an [AlertKind]. Other errors are
// ignored.
func (s *Store) alert(c call, err error) {
	if s.opts.OnAlert == nil {
		return
	}
	a := Alert{Op: c.op, Identity: c.identity, Err: err}
	switch {
	case errors.Is(err, ErrCorrupt):
		a.Kind = AlertCorrupt
	case errors.Is(err, ErrExhausted):
		a.Kind = AlertExhausted
	case errors.Is(err, ErrClock):
		a.Kind = AlertClock
	case errors.Is(err, ErrForgotten), errors.Is(err, leaseclient.ErrUnproved):
		a.Kind = AlertForgotten
	case errors.Is(err, errHealed):
		a.Kind = AlertHealed
	case errors.Is(err, errReplay):
		a.Kind = AlertReplay
	case errors.Is(err, errRegistryLost):
		a.Kind = AlertRegistryLost
	default:
		return
	}
	s.opts.OnAlert(a)
}
