package cli

import (
	"math/rand/v2"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/leaseclient/leasetest"
)

// sundayMorning is 08:00 in UTC.
var sundayMorning = time.Date(2027, 1, 3, 9, 0, 0, 0, time.FixedZone("CET", 3600))

func TestTimeFlagAcceptsCommonFormats(t *testing.T) {
	for inUTC, spellings := range map[string][]string{
		"2027-01-03 07:30": {"30m", "30min", " 30 minutes ago", "0.5h", "08:30", "8:30am", "today 8:30", "07:30 UTC", "01-03\u00a007:30:00"},
		"2027-01-01 08:00": {"48h", "2d", "2 Days", "1d 24h"},
		"2026-12-20 08:00": {"2w", "2 weeks ago"},
		"2027-01-01 23:00": {"2027-01-02", "2027/1/2", "2.1.2027", "2 Jan 2027", "January 2, 2027", "jan 2", "yesterday", "Saturday", "sat"},
		"2027-01-02 00:00": {"2027-01-02Z", "2027-01-02 UTC"},
		"2026-12-30 23:00": {"31 Dec", "thu", "12-30 23:00:00"},
		"2027-01-02 17:00": {
			"2027-01-02 18:00", "2027-01-02T18:00", "2027-01-02  18:00:00", "2027-01-02t17:00:00z", "2027-01-02T17:00:00.000Z",
			"2027-01-02T12:00:00-05:00", "2027-01-02 19:00 +0200", "yesterday 18:00", "Sat 6 pm", "Jan 2, 18:00", "18:00",
		},
	} {
		for _, text := range spellings {
			at, err := parseTimeFlag("--since", text, sundayMorning)
			if assert.NoError(t, err, text) {
				assert.Equal(t, inUTC, at.UTC().Format("2006-01-02 15:04"), text)
			}
		}
	}
}

func TestAmbiguousTimeFlagIsRefused(t *testing.T) {
	for _, text := range []string{"01/02/2027", "-1h", "12", "2027-13-01", "2027-01-02 25:00", "soon", "UTC", "ago"} {
		_, err := parseTimeFlag("--since", text, sundayMorning)
		assert.ErrorContains(t, err, "--since must be a time such as", text)
	}
}

func TestTimeFlagParsesEveryPrintedFormat(t *testing.T) {
	random := rand.New(rand.NewPCG(leasetest.Seed(t), 0))
	for range 500 {
		want := time.UnixMilli(random.Int64N(4e12)).In(time.FixedZone("", 900*(random.IntN(97)-48)))

		got, err := parseTimeFlag("--since", want.Format(time.RFC3339Nano), sundayMorning)

		require.NoError(t, err)
		assert.True(t, want.Equal(got), "%v is read as %v", want, got)
	}
}

func FuzzTimeOfFlag(f *testing.F) {
	f.Add("2027-01-02T12:00:00-05:00")
	f.Add("sat 6 pm")
	f.Fuzz(func(t *testing.T, text string) {
		got, err := parseTimeFlag("--since", text, sundayMorning)
		if want, strictErr := time.Parse(time.RFC3339, text); strictErr == nil {
			assert.True(t, err == nil && want.Equal(got), "%q is read as %v: %v", text, got, err)
		}
	})
}
