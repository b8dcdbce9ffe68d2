package outage

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/starintel/fencerider/leaseclient/leasetest/bubble"
)

func TestRequestOfAnEarlierRunIsTroubleWhileItsServerIsSilent(t *testing.T) {
	for name, c := range map[string]struct {
		then func(*Signs, *Request)
		want Trouble
	}{
		"nothing is answered":         {func(*Signs, *Request) {}, Unclear},
		"only the lease store works":  {func(s *Signs, _ *Request) { s.Begin().endCall() }, Unclear},
		"its response begins":         {func(_ *Signs, r *Request) { r.Answered() }, NoTrouble},
		"another request is answered": {func(s *Signs, _ *Request) { s.Begin().Answered() }, NoTrouble},
		"it turns out to be a feed":   {func(_ *Signs, r *Request) { r.End(NoTrouble) }, NoTrouble},
	} {
		t.Run(name, func(t *testing.T) {
			bubble.Test(t, func(t *testing.T) {
				var signs Signs
				signs.Begin().Answered()
				time.Sleep(time.Millisecond)
				abandoned := signs.Begin()
				time.Sleep(SlowCall)
				nextRun := time.Now()

				c.then(&signs, abandoned)

				assert.Equal(t, c.want, signs.Since(nextRun))
			})
		})
	}
}
