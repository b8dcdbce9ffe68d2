package fence

import (
	"errors"
	"sync"
	"time"

	"github.com/starintel/fencerider/leaseclient"
)

// Claim is a settler's exclusive permission to send the writes in one commit log. A claim expires,
// so that another settler can take over if its holder dies.
//
// The zero value never expires. Use it for writes that no other process can send, such as
// quarantined writes.
type Claim struct {
	// At is when the claim was granted, on the store's clock.
	At    leaseclient.StoreTime
	clock leaseclient.Clock
	// until is when the claim expires, on the boot clock.
	until time.Duration
	// check verifies that the store still has the claimed entries. If nil, only the expiry time
	// limits the claim.
	check *claimCheck
}

// NewClaim returns a claim that expires when the boot clock reaches until.
func NewClaim(clock leaseclient.Clock, until time.Duration) Claim {
	return Claim{clock: clock, until: until}
}

// Late reports whether it is too late to send under the claim. A [Replayer] must call it
// immediately before sending each write, and return [ErrClaimLate] instead of sending if it is
// true.
//
// Once the claim is older than the arrival bound, Late may make a call to the store.
func (c Claim) Late() bool {
	return c.check != nil && !c.check.valid() || c.expired()
}

// expired reports whether the claim's expiry time has passed.
func (c Claim) expired() bool { return c.clock != nil && c.clock.Boot() >= c.until }

// claimCheck verifies that the store still has the commit log entries that this process has claimed
// and is about to send. If the store loses those entries, it pauses for the arrival bound
// ([Options].Bound) and then lets the next lease holder write. So after a reply that lists the
// entries, sending them is safe for only that long.
type claimCheck struct {
	clock    leaseclient.Clock
	validFor time.Duration
	// recheck repeats the claim request, and reports whether the store returned the same entries.
	recheck func() bool

	mu sync.Mutex
	// checkedAt is when the latest successful claim request was sent, on the boot clock.
	checkedAt time.Duration
}

// valid reports whether the store has confirmed the claimed entries recently enough for this
// process to send them. If the last confirmation is too old, valid asks the store again. That lets
// the remaining entries be sent even when a slow server outlasts one confirmation. The model in
// e2e/model calls this rule PROOF.
func (p *claimCheck) valid() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	if now := p.clock.Boot(); now >= p.checkedAt+p.validFor && p.recheck() {
		p.checkedAt = now
	}
	return p.clock.Boot() < p.checkedAt+p.validFor
}

// ErrClaimLate is returned by a [Replayer] that stops because its claim has expired.
var ErrClaimLate = errors.New("the sidecar's claim to settle this key's unfinished writes has expired")
