package app

import (
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/config"
	"github.com/starintel/fencerider/proxy/apikey"
	"github.com/starintel/fencerider/proxy/cancel"
)

func TestOnlyDevCancelsWithoutAPIKeys(t *testing.T) {
	p := &Parts{Config: &config.Config{}}

	_, err := p.authenticateOperator(t.Context())
	require.ErrorIs(t, err, apikey.ErrInvalid)

	p.UnderDev = true
	operator, err := p.authenticateOperator(t.Context())
	require.NoError(t, err)
	assert.Equal(t, cancel.Developer(), operator)
}
