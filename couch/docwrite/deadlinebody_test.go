package docwrite

import (
	"bytes"
	"errors"
	"io"
	"testing"
	"time"

	"github.com/starintel/fencerider/fence"
)

// TestDeadlineBodySendsNothingAfterClaimExpires lets the claim run out while the request waits for a connection.
func TestDeadlineBodySendsNothingAfterClaimExpires(t *testing.T) {
	clock := &fakeClock{}
	body := &DeadlineBody{claim: fence.NewClaim(clock, time.Second), R: bytes.NewReader([]byte(`{}`))}
	clock.now = time.Second
	if sent, err := io.ReadAll(body); len(sent) > 0 || !errors.Is(err, fence.ErrClaimLate) {
		t.Errorf("sent %q, error %v", sent, err)
	}
}
