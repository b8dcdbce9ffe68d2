package valkeystore

import (
	"errors"
	"math/rand/v2"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

// The names have letters of every length in UTF-8, and end at every place of a block of SHA-256.
func TestStarIntelSharesLocksOfLettersOutsideASCII(t *testing.T) {
	t.Parallel()
	s, random, letters := newStarIntelFixture(t), rand.New(rand.NewPCG(1, 2)), []rune("üжभ中한")
	name := uniqueKey() + "𠮷"
	for range 64 {
		name += "a"
		id := testIdentity(name + string(letters[random.IntN(len(letters))]))
		theirs := s.granted(t, id, time.Minute)
		_, err := s.Acquire(t.Context(), acquireRequest(id, "one"))
		wantCode(t, err, leaseclient.CodeConflict)
		a, err := s.Adopt(t.Context(), leaseclient.AdoptRequest{
			LockKey: theirs.LockKey, LeaseID: theirs.LeaseID, Token: 1, ExpiresAt: 1, ExecutionID: theirs.ExecutionID, TraceID: theirs.TraceID, Deadline: soon(),
		})
		require.NoError(t, err)
		s.release(t, a.Lease)

		ours := s.acquire(t, id, "one").Lease
		everyReader(t, s, ours)
		if f := s.starIntelRecord(t, id); f == nil || f.LeaseID != ours.LeaseID || f.Token != 2 || ours.LockKey != id.LockKey() {
			t.Fatalf("StarIntel has %+v of %+v", f, ours)
		}
		if _, err := s.star.Acquire(t.Context(), id, "prn_star", time.Minute); !errors.Is(err, leasetest.ErrHeld) {
			t.Fatalf("StarIntel takes %s, too: %v", id.TargetID, err)
		}
		s.end(t, s.starIntelRecord(t, id))
		if got := s.ended(t, ours); got != leaseclient.StateRevoked {
			t.Fatalf("after StarIntel's revocation the lease is %s", got)
		}
	}
}
