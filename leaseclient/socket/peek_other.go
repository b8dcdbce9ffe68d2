//go:build !unix

package socket

// peek cannot look into a socket on this system.
func peek(uintptr) State { return Quiet }
