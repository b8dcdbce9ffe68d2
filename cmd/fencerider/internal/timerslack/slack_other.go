//go:build !linux || portable

package timerslack

// Loosen does nothing on this system.
func Loosen() {}

// RestoreThread does nothing on this system.
func RestoreThread() error { return nil }
