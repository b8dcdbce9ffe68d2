//go:build race

package docwrite

// defaultRuns is how many runs the model makes. The race detector is slow.
const defaultRuns = 2_000
