package joberror

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/starintel/fencerider/leaseclient"
)

func TestMaskReasonMasksOnlySecrets(t *testing.T) {
	for reason, want := range map[string]string{
		"":                                     "",
		"stuck with token 12, see INC-7":       "stuck with token 12, see INC-7",
		"leaked: star_sk_v1_key_1a_b2c3 today": "leaked: star_sk_v1_*** today",
		"amqp://scan:opensesame@broker.test/":  "amqp://***@broker.test/",
		"password=opensesame was in a log":     "password=*** was in a log",
	} {
		assert.Equal(t, want, MaskReason(reason))
	}
}

func TestMaskMakesNoReasonInvalid(t *testing.T) {
	reason := "pwd=a " + strings.Repeat("é", (leaseclient.MaxReasonBytes-len("pwd=a "))/2)

	assert.NoError(t, leaseclient.ValidateText("reason", MaskReason(reason)))
}

func TestAPIKeyInErrorIsMasked(t *testing.T) {
	assert.Equal(t, "Error: bad key star_sk_v1_***", New("Error", "bad key star_sk_v1_key_1a_b2c3").Text)
}
