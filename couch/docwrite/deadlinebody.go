package docwrite

import (
	"bytes"
	"errors"
	"slices"

	"github.com/starintel/fencerider/fence"
	"github.com/starintel/fencerider/fence/failpoint"
)

// ErrLate is the error of a body whose write has reached its time limit.
var ErrLate = errors.New("the time to send this write has expired")

// DeadlineBody is the body of accepted writes. Directly before the first byte is sent, it checks the
// time limits of the writes, and sends nothing when one has passed. CouchDB writes nothing before
// it has the whole body.
type DeadlineBody struct {
	Accepted []*fence.Accepted
	R        *bytes.Reader
	// claim is the time limit if a settler sends the body.
	claim   fence.Claim
	checked bool
}

// Read implements [io.Reader].
// It sends nothing of a late write: rule ARRIVAL_BOUND of e2e/model.
func (b *DeadlineBody) Read(p []byte) (int, error) {
	switch {
	case b.checked:
	case b.claim.Late():
		return 0, fence.ErrClaimLate
	case slices.ContainsFunc(b.Accepted, (*fence.Accepted).Late):
		return 0, ErrLate
	case len(b.Accepted) > 0:
		failpoint.Hit("couch.before-send")
	}
	b.checked = true
	return b.R.Read(p)
}
