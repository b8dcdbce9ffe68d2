package fencetest

import (
	"testing"

	"github.com/starintel/fencerider/fence/budget"
)

// Budget returns a memory budget, and fails the test if any memory is still charged to it when the
// test finishes. Call it before starting the server that uses the budget, so that the check runs
// after the server has stopped.
func Budget(t testing.TB, limit int64) *budget.Budget {
	b := budget.New(limit)
	t.Cleanup(func() {
		if left := b.Status(); left != (budget.Status{Limit: limit}) {
			t.Errorf("the memory budget is not empty at the end of the test: %+v", left)
		}
	})
	return b
}
