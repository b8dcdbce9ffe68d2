package app

import "runtime"

// ballastBytes is how much the sidecar allocates between two runs of the garbage collector, at least.
const ballastBytes = 16 << 20

// allocBallast allocates a ballast of ballastBytes bytes, which the returned function frees. A sidecar's heap is so small that the
// garbage collector would otherwise run several times a second under load. The ballast is never written, so it takes address
// space but no memory.
func allocBallast() (end func()) {
	floor := make([]byte, ballastBytes)
	return func() { runtime.KeepAlive(floor) }
}
