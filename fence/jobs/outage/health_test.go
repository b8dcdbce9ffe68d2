package outage

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
)

func TestEarlierAttemptsRequestCountsAsDegradedWhileItsServerIsSilent(t *testing.T) {
	for name, c := range map[string]struct {
		then func(*Health, *Request)
		want Severity
	}{
		"nothing is answered":         {func(*Health, *Request) {}, Degraded},
		"only the lease store works":  {func(s *Health, _ *Request) { s.BeginRequest().endCall() }, Degraded},
		"its response begins":         {func(_ *Health, r *Request) { r.RecordResponse() }, Healthy},
		"another request is answered": {func(s *Health, _ *Request) { s.BeginRequest().RecordResponse() }, Healthy},
		"it turns out to be a feed":   {func(_ *Health, r *Request) { r.End(Healthy) }, Healthy},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var signs Health
				signs.BeginRequest().RecordResponse()
				time.Sleep(time.Millisecond)
				abandoned := signs.BeginRequest()
				time.Sleep(SlowCall)
				nextRun := time.Now()

				c.then(&signs, abandoned)

				assert.Equal(t, c.want, signs.WorstSince(nextRun))
			})
		})
	}
}
