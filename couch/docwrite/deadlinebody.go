package docwrite

import (
	"bytes"
	"errors"
	"slices"

	"github.com/starintel/fencerider/fence"
	"github.com/starintel/fencerider/fence/failpoint"
)

// ErrLate is returned instead of sending a write whose send deadline has passed.
var ErrLate = errors.New("the deadline for sending this write to CouchDB has passed")

// DeadlineBody is a request body that enforces the send deadlines of accepted writes. It checks the
// deadlines immediately before the first byte is read, and fails if any of them has passed. Failing
// the read is enough, because CouchDB stores nothing until it has the whole body.
type DeadlineBody struct {
	Accepted []*fence.Accepted
	R        *bytes.Reader
	// claim is a replayer's time-limited right to finish an abandoned write. It supplies the
	// deadline when the replayer sends the write instead of the original writer.
	claim   fence.Claim
	checked bool
}

// Read implements [io.Reader]. The first call fails without returning any data if a deadline has
// passed. This implements the ARRIVAL_BOUND rule of the model in e2e/model.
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
