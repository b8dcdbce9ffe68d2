package valkeystore

import (
	"errors"
	"fmt"

	"github.com/starintel/fencerider/leaseclient"
)

// AlertKind is the kind of problem that an [Alert] reports.
type AlertKind string

// The closed set of alerts.
const (
	// AlertCorrupt: a record is corrupt. It is left unchanged, its lock is listed
	// as corrupt, and no lease is granted on that lock.
	AlertCorrupt AlertKind = "corrupt"
	// AlertExhausted: the fencing tokens of a lock are used up.
	AlertExhausted AlertKind = "exhausted"
	// AlertClock: the server's clock has jumped or stood still, or is behind the fencing tokens that come from it.
	AlertClock AlertKind = "clock"
	// AlertForgotten: the server has lost acknowledged writes. The namespace, or the lost
	// shard, is closed until it is recovered. Without a registry, every restart counts as such a loss.
	AlertForgotten AlertKind = "forgotten"
	// AlertHealed: the server has lost acknowledged writes, but work continues
	// safely. The error describes the loss.
	AlertHealed AlertKind = "healed"
	// AlertReplay: at its next start the server will lose the writes of scripts,
	// because its ACL is wrong. Nothing is lost yet.
	AlertReplay AlertKind = "replay"
	// AlertRegistryLost: the registry has lost reservations, and they were written again from the store.
	AlertRegistryLost AlertKind = "registry_lost"
)

// AlertKinds returns the closed set.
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
var errHealed = errors.New("the lease store has lost data, and work goes on with higher fencing tokens")

// alertHealed raises an [AlertHealed] that describes the lost data.
func (s *Store) alertHealed(c call, format string, args ...any) {
	s.alert(c, fmt.Errorf("%w: %s", errHealed, fmt.Sprintf(format, args...)))
}

// alert calls [Options].OnAlert if err is of one of the alert kinds.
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
