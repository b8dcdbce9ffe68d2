package wire

import "fmt"

// IsVersionAtLeast reports whether the payload of a connection.start frame announces at least the
// given version of the broker. It returns false if the version is missing or malformed.
func IsVersionAtLeast(start []byte, major, minor int) (is bool) {
	r := &reader{b: start}
	r.u32()
	r.u16() // the version of the protocol
	_ = WalkTable(r.long(), func(f Field) error {
		if text, _ := f.Text(); f.Key == "version" {
			var hasMajor, hasMinor int
			_, err := fmt.Sscanf(text, "%d.%d", &hasMajor, &hasMinor)
			is = err == nil && (hasMajor > major || hasMajor == major && hasMinor >= minor)
		}
		return nil
	})
	return is
}
