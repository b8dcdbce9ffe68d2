//go:build !race

package docwrite

// defaultRuns is how many runs the model makes.
const defaultRuns = 40_000
