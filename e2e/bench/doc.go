// Package bench measures the sidecar beside peers in the same run. docs/performance.md has the figures.
package bench
