package leasetest

import (
	"cmp"
	"os"
	"strconv"
	"testing"
)

// Seed returns and logs the seed of a random test: FENCERIDER_TEST_SEED, or 1. With a fixed default, a change does not fail
// for a fault that only a new seed finds.
func Seed(t testing.TB) uint64 {
	t.Helper()
	seed, err := strconv.ParseUint(cmp.Or(os.Getenv("FENCERIDER_TEST_SEED"), "1"), 10, 64)
	if err != nil {
		t.Fatalf("FENCERIDER_TEST_SEED: %v", err)
	}
	t.Logf("seed %d", seed)
	return seed
}
