package app

import "runtime"

// ballastBytes is the size of the heap ballast. The sidecar can allocate at least this much between
// two garbage collections.
const ballastBytes = 16 << 20

// allocBallast allocates a heap ballast of ballastBytes, which stays alive until the returned
// function is called. A sidecar's heap is so small that, without the ballast, the garbage collector
// would run several times a second under load. The ballast is never written to, so it uses address
// space but no physical memory.
func allocBallast() (end func()) {
	floor := make([]byte, ballastBytes)
	return func() { runtime.KeepAlive(floor) }
}
