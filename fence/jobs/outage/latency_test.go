package outage

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
)

func TestOnlyRepeatedSlownessRaisesTheLimit(t *testing.T) {
	const s = time.Second
	type report struct{ sent, replied time.Duration }
	for name, c := range map[string]struct {
		reports    []report
		now, usual time.Duration
	}{
		"fast":                      {[]report{{s, s}}, 2 * s, 0},
		"one stall of two reports":  {[]report{{s, 4 * s}, {2 * s, 4 * s}}, 4 * s, 0},
		"slow twice":                {[]report{{s, 2 * s}, {2 * s, 3 * s}}, 33 * s, s},
		"slow twice, long ago":      {[]report{{s, 2 * s}, {2 * s, 3 * s}}, 34 * s, 0},
		"slow twice, and then fast": {[]report{{s, 2 * s}, {2 * s, 3 * s}, {3 * s, 3 * s}}, 3 * s, s},
		"fast between two stalls":   {[]report{{s, 2 * s}, {2 * s, 2 * s}, {3 * s, 4 * s}}, 4 * s, 0},
		"two stalls far apart":      {[]report{{s, 2 * s}, {40 * s, 41 * s}}, 41 * s, 0},
		"two stalls 30 s apart":     {[]report{{s, 2 * s}, {31 * s, 32 * s}}, 32 * s, s},
		"half a second is slow":     {[]report{{s, s + s/2}, {2 * s, 2*s + s/2}}, 3 * s, s / 2},
	} {
		var p Latency

		for _, r := range c.reports {
			p.Record(r.sent, r.replied)
		}

		assert.Equal(t, slowReport+2*c.usual, p.OutageThreshold(c.now), name)
	}
}
