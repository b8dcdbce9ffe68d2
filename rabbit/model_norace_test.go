//go:build !race

package rabbit

// defaultRuns is how many runs the model makes.
const defaultRuns = 10_000
