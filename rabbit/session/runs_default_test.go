//go:build !race

package session

// defaultRuns is how many runs the model makes.
const defaultRuns = 50_000
