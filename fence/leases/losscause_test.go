package leases

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/starintel/fencerider/fence"
	"github.com/starintel/fencerider/fence/policy"
	"github.com/starintel/fencerider/leaseclient"
)

// failingGate refuses every write.
type failingGate struct {
	fence.Gate
	err error
}

func (g failingGate) Begin(context.Context, leaseclient.Ref, []leaseclient.Commit) ([]*fence.Accepted, error) {
	return nil, g.err
}

func TestRefusalExplainsWhyLeaseIsLost(t *testing.T) {
	watching(t, func(t *testing.T, s *watched) {
		lost := &leaseclient.Error{Code: leaseclient.CodeLost}
		refused := func(ref leaseclient.Ref, err error) *leaseclient.Error {
			passes(0)
			_, err = s.Gate(failingGate{err: err}).Begin(t.Context(), ref, nil)
			return leaseclient.AsError(err)
		}
		assert.Same(t, lost, refused(leaseclient.Ref{LeaseID: "unknown"}, lost), "a lease of another process")

		kept := s.keeps("own")
		own := kept.Ref()
		assert.Equal(t, causeEndedAtStore, refused(own, lost).Detail, "the store knows first")
		for _, err := range []*leaseclient.Error{{Code: leaseclient.CodeLost, Detail: "a reason"}, {Code: leaseclient.CodeUnavailable}} {
			assert.Same(t, err, refused(own, err), "an error that needs no explanation")
		}
		s.store.end(identityOf("own"), leaseclient.StateRevoked, "operator", true)
		assert.Equal(t, "an operator has revoked the lease", refused(own, lost).Detail, "the keeper knows")

		h := s.write("written")
		assert.Equal(t, leaseclient.CodeConflict, refused(h.Ref(), lost).Code, "a write can be repeated under the next lease")
		h.Release(fence.LingerNone)
		assert.Equal(t, "the lease was released before this write", refused(h.Ref(), lost).Detail, "a lease for writes")

		j := s.job(policy.Decision{})
		j.Complete()
		assert.Equal(t, causeJobOver, refused(j.Ref(), lost).Detail, "a job that is done")
		j = s.job(policy.Decision{})
		s.store.end(identityOf("a"), leaseclient.StateRevoked, "operator", true)
		assert.Contains(t, refused(j.Ref(), lost).Detail, "revoked", "a job whose lease was taken away")
	})
}

func TestTimedOutJobIsWarnedAndRefusalNamesTimeout(t *testing.T) {
	watching(t, func(t *testing.T, s *watched) {
		j := s.job(policy.Decision{})
		s.begin(j.Ref())
		s.requireLeaseAfter(hold+time.Second/10, "a", "1 released") // although a commit is open
		assert.Contains(t, s.happened(), "ends in 9.5s", "the warning")
		_, err := s.Gate(s.gate).Begin(t.Context(), j.Ref(), oneCommit())
		assert.ErrorContains(t, err, "FENCERIDER_JOB_TIMEOUT", "the refusal")
	})
}

func TestLostLeaseOfThePoolIsRememberedForItsWrites(t *testing.T) {
	for _, writing := range []bool{true, false} {
		watching(t, func(t *testing.T, s *watched) {
			h := s.write("a")
			s.store.end(identityOf("a"), leaseclient.StateReleased, "recovery", true)
			<-h.Lost()
			if !writing {
				h.Release(fence.LingerIdle)
			}
			s.write("a")
			_, known := s.ByID(h.Ref().LeaseID)
			assert.Equal(t, writing, known, "the lease is known beside the next one")
		})
	}
}
