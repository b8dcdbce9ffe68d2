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
	// proof is nil for a claim that only its time limits.
	proof *claimProof
}

// NewClaim returns a claim that expires at the given boot time.
func NewClaim(clock leaseclient.Clock, until time.Duration) Claim {
	return Claim{clock: clock, until: until}
}

// Late is the last check of an [Effector], directly before it sends an effect. When
// Late is true the effector must not send; it returns [ErrClaimLate].
//
// Once the claim is older than the arrival bound, Late may ask the store.
func (c Claim) Late() bool {
	return c.proof != nil && !c.proof.holds() || c.expired()
}

// expired reports whether the time of the claim is over.
func (c Claim) expired() bool { return c.clock != nil && c.clock.Boot() >= c.until }

// claimProof shows that the store still has the entries of a claim. A store that has lost them pauses only for the arrival
// bound, and then lets the next holder write. So each reply of the store is a proof for that long.
type claimProof struct {
	clock leaseclient.Clock
	lasts time.Duration
	// ask reports whether the store gives the settler the same entries again.
	ask func() bool

	mu sync.Mutex
	// asked is the boot time at which the latest successful request was sent.
	asked time.Duration
}

// holds reports whether the settler may send. It replaces a proof that is too old, so that settlement also makes progress
// with a server that needs longer than the arrival bound.
// This is rule PROOF of e2e/model.
func (p *claimProof) holds() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	if now := p.clock.Boot(); now >= p.asked+p.lasts && p.ask() {
		p.asked = now
	}
	return p.clock.Boot() < p.asked+p.lasts
}

// ErrClaimLate is the error of an [Effector] whose claim has expired.
var ErrClaimLate = errors.New("the claim on this commit log has expired")
