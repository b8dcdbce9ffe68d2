package valkeystore

import (
	"fmt"
	"math/rand/v2"
	"strings"
	"testing"
	"unicode/utf8"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/leaseclient"
)

const plainRequeueMarker = "1000 1 ab false 2"

func TestRequeueCountKeepsTheMarkerReadableByOlderReleases(t *testing.T) {
	random := rand.New(rand.NewPCG(1, 1))
	pieces := []string{" r ", " 1 ", `"`, `\`, "\n", "é", "\xff", "%d", "x"}
	for range 500 {
		var text strings.Builder
		for range random.IntN(200) {
			text.WriteString(pieces[random.IntN(len(pieces))])
		}
		sent := leaseclient.Requeues{Fingerprint: "f0", Count: 1 + random.IntN(1001), Error: text.String()}
		value := plainRequeueMarker + formatRequeues(sent)

		got := parseRequeues(value)

		require.Equal(t, sent.Count, got.Count, value)
		require.Equal(t, sent.Fingerprint, got.Fingerprint, value)
		require.True(t, strings.HasPrefix(strings.ToValidUTF8(sent.Error, ""), got.Error), value)
		require.LessOrEqual(t, len(got.Error), leaseclient.MaxRequeueError)
		var since, waitedFor, overruns int
		var digest string
		var fresh bool
		_, err := fmt.Sscanf(value, "%d %d %s %t %d", &since, &waitedFor, &digest, &fresh, &overruns)
		require.NoError(t, err, "v0.15.0 reads %s", value)
		require.Equal(t, 2, overruns)
	}
	assert.Zero(t, parseRequeues(plainRequeueMarker))
}

func FuzzParseRequeues(f *testing.F) {
	f.Add(plainRequeueMarker + ` r f0 3 "KeyError: 'id'"`)
	f.Add(plainRequeueMarker + ` r f0 -1 ""`)
	f.Fuzz(func(t *testing.T, value string) {
		r := parseRequeues(value)

		require.True(t, r.Count > 0 || r == leaseclient.Requeues{})
		if r.Count > 0 && len(r.Error) <= leaseclient.MaxRequeueError && utf8.ValidString(r.Error+r.Fingerprint) {
			require.Equal(t, r, parseRequeues(plainRequeueMarker+formatRequeues(r)))
		}
	})
}
