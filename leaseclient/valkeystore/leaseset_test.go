package valkeystore

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
)

func TestLeasesThatExpireWithoutAReleaseLeaveTheClientsMemory(t *testing.T) {
	t.Parallel()
	var held leaseSet
	held.add("lasting", time.Hour, 0)
	for now := range time.Duration(1000) {
		held.add(now.String(), now+1, now)
	}
	assert.Less(t, len(held.expiries), 10)
	assert.True(t, held.contains("lasting", 1000))
}
