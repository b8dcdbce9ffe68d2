package app

import (
	"testing"

	"github.com/stretchr/testify/assert"
)

func TestEndlessPolicyFileIsRefused(t *testing.T) {
	t.Parallel()
	_, err := ReadPolicy("/dev/zero", nil)

	assert.ErrorContains(t, err, "larger than the limit")
}
