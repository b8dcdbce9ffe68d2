//go:build !linux || portable

package timerslack

// Loosen does nothing on this platform, because timer slack is a Linux feature.
func Loosen() {}

// RestoreThread does nothing on this platform, because timer slack is a Linux feature.
func RestoreThread() error { return nil }
