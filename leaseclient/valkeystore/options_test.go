package valkeystore

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
)

func TestSmallestBoundsAreValidOptions(t *testing.T) {
	t.Parallel()
	_, err := Options{Bound: time.Millisecond, MaxEntries: 1, MaxBytes: 1, MaxQuarantined: 1}.withDefaults()
	assert.NoError(t, err)
}
