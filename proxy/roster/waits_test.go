package roster

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/starintel/fencerider/leaseclient"
)

func TestWaitOfAJobCountsFromItsArrivalWhileItsLockIsHeld(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		id := leaseclient.Identity{TargetID: "a"}
		w := Waits{OwnPrincipal: "sidecar", JobWait: func(leaseclient.Identity) time.Duration { return time.Minute }}
		caller := leaseclient.AcquireRequest{Identity: id, Owner: leaseclient.Owner{PrincipalID: "caller"}}

		for range 2 {
			w.RecordConflict(id)
			w.Record(caller, &leaseclient.Error{Code: leaseclient.CodeConflict})
			time.Sleep(2 * time.Second)
		}
		want := []Wait{{Identity: id, Principal: "sidecar", AgeMS: 60_000}, {Identity: id, Principal: "caller", AgeMS: 4_000}}
		assert.Equal(t, want, w.All())

		time.Sleep(waitTimeout)
		assert.Empty(t, w.All(), "nobody has seen a holder since")
	})
}
