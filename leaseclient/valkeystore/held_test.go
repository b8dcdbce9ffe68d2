package valkeystore

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
)

func TestLeasesThatExpireWithoutAReleaseLeaveTheClientsMemory(t *testing.T) {
	t.Parallel()
	var held heldLeases
	held.add("lasting", time.Hour, 0)
	for now := range time.Duration(1000) {
		held.add(now.String(), now+1, now)
	}
	assert.Less(t, len(held.ends), 10)
	assert.True(t, held.holds("lasting", 1000))
}
