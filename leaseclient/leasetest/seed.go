package leasetest

import (
	"cmp"
	"os"
	"strconv"
	"testing"
)

// Seed returns and logs the seed for a randomized test. The seed is FENCERIDER_TEST_SEED, or 1 if
// that variable is unset. The default is fixed so that an unrelated change doesn't fail CI just
// because a new seed exposes an existing bug.
func Seed(t testing.TB) uint64 {
	t.Helper()
	seed, err := strconv.ParseUint(cmp.Or(os.Getenv("FENCERIDER_TEST_SEED"), "1"), 10, 64)
	if err != nil {
		t.Fatalf("FENCERIDER_TEST_SEED: %v", err)
	}
	t.Logf("seed %d", seed)
	return seed
}
