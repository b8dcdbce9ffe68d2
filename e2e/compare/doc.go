// Package compare runs the same jobs twice on a real broker: directly, and through sidecars that suffer outages and
// revocations. No job may fare worse behind a sidecar. A seed decides queue, workers, jobs and faults.
//
//	make compare SEEDS=200
//	make compare SEED=17 SEEDS=1 RELEASE=v0.3.0
package compare
