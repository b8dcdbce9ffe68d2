package fence

import (
	"errors"
	"sync"
	"time"

	"github.com/starintel/fencerider/leaseclient"
)

// Claim is a settler's exclusive permission to send the effects of one commit log.
// It expires, because the settler may die, and another settler may then take over.
// The zero value never expires. It is for effects that nobody else can send, such
// as those in quarantine.
type Claim struct {
	// At is the store's time at which the claim was granted.
	At    leaseclient.StoreTime
	clock leaseclient.Clock
	// until is the boot time at which the claim expires.
	until time.Duration
	// check is nil for a claim that only its time limits.
	check *claimCheck
}

// NewClaim returns a claim that expires at the given boot time.
func NewClaim(clock leaseclient.Clock, until time.Duration) Claim {
	return Claim{clock: clock, until: until}
}

// Late is the last check of an [Replayer], directly before it sends an effect. When
// Late is true the effector must not send; it returns [ErrClaimLate].
//
// Once the claim is older than the arrival bound, Late may ask the store.
func (c Claim) Late() bool {
	return c.check != nil && !c.check.valid() || c.expired()
}

// expired reports whether the time of the claim is over.
func (c Claim) expired() bool { return c.clock != nil && c.clock.Boot() >= c.until }

// claimCheck shows that the store still has the entries of a claim. A store that has lost them pauses only for the arrival
// bound, and then lets the next holder write. So each reply of the store is a proof for that long.
type claimCheck struct {
	clock    leaseclient.Clock
	validFor time.Duration
	// recheck reports whether the store gives the settler the same entries again.
	recheck func() bool

	mu sync.Mutex
	// checkedAt is the boot time at which the latest successful request was sent.
	checkedAt time.Duration
}

// valid reports whether the settler may send. It replaces a proof that is too old, so that settlement also makes progress
// with a server that needs longer than the arrival bound.
// This is rule PROOF of e2e/model.
func (p *claimCheck) valid() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	if now := p.clock.Boot(); now >= p.checkedAt+p.validFor && p.recheck() {
		p.checkedAt = now
	}
	return p.clock.Boot() < p.checkedAt+p.validFor
}

// ErrClaimLate is the error of an [Replayer] whose claim has expired.
var ErrClaimLate = errors.New("the claim on this commit log has expired")
