package fence

import (
	"errors"
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/starintel/fencerider/leaseclient"
)

func TestRefusalKeepsItsCorrelationID(t *testing.T) {
	plain := errors.New("refused")
	err := Correlate(plain)
	id := CorrelationOf(err)
	assert.Equal(t, id, CorrelationOf(Correlate(err)), "after a second call")
	assert.Equal(t, id, ResultOf(err).Correlation, "in the audit")
	assert.NotContains(t, []string{"", id}, CorrelationOf(plain), "the id of another refusal")
	assert.EqualError(t, err, "refused")
}

func TestFaultOfARefusal(t *testing.T) {
	for code, want := range map[leaseclient.Code]Fault{
		leaseclient.CodeUnavailable: Refused, leaseclient.CodeRateLimited: Refused, leaseclient.CodeLost: LeaseRefused,
		leaseclient.CodePolicyDenied: Permanent, leaseclient.CodeTooLarge: Permanent,
	} {
		assert.Equal(t, want, FaultOf(code), "%s", code)
		assert.False(t, FaultOf(code).AtServer(), "%s is blamed on the server", code)
	}
	assert.True(t, ServerDown.AtServer() && ServerFailed.AtServer(), "the failures of a server")
}
