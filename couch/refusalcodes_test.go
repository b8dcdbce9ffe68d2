package couch

import (
	"net/http"
	"os"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/leaseclient"
)

func TestClientsRetryExactlyTheRetryableCodes(t *testing.T) {
	for _, c := range leaseclient.Codes() {
		code, _ := statusForCode(c.Code)

		retried := code == http.StatusTooManyRequests || code == http.StatusServiceUnavailable
		assert.Equal(t, c.Retryable, retried, "%s has the status %d", c.Code, code)
	}
}

func TestEveryRefusalCodeIsDocumented(t *testing.T) {
	page, err := os.ReadFile("../docs/errors.md")
	require.NoError(t, err)

	var missing []leaseclient.Code
	for _, c := range leaseclient.Codes() {
		if c.HTTP != http.StatusOK && !strings.Contains(string(page), "`"+string(c.Code)+"`") {
			missing = append(missing, c.Code)
		}
	}

	assert.Empty(t, missing, "the codes that docs/errors.md lacks")
}
