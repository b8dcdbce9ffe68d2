//go:build race

package rabbit

// defaultRuns is how many runs the model makes. The race detector is slow.
const defaultRuns = 500
