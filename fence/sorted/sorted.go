// Package sorted maintains the job scheduler's sorted lists as plain slices. These lists mostly
// grow at the back and shrink at the front, and neither operation moves any elements. Other changes
// copy part of the slice.
//
// This package may change with any version: other programs must not import it.
package sorted

import "slices"

// Insert inserts v into the sorted slice s, and returns the updated slice.
func Insert[T any](s []T, v T, compare func(a, b T) int) []T {
	if len(s) == 0 || compare(s[len(s)-1], v) <= 0 {
		return append(s, v)
	}
	i, _ := slices.BinarySearchFunc(s, v, compare)
	return slices.Insert(s, i, v)
}

// Delete removes v from the sorted slice s, and returns the updated slice. s must contain v.
func Delete[T comparable](s []T, v T, compare func(a, b T) int) []T {
	i, found := slices.BinarySearchFunc(s, v, compare)
	if !found || s[i] != v {
		// Fall back to a linear search. After the wall clock jumps, times with a monotonic reading
		// and times without one no longer sort consistently, so the binary search can miss v.
		i = slices.Index(s, v)
	}
	if i >= len(s)/2 {
		return slices.Delete(s, i, i+1)
	}
	copy(s[1:], s[:i])
	clear(s[:1])
	return s[1:]
}

// Update inserts v into s or deletes it from s, as needed. The parameter "was" says whether s
// contains v now, and the parameter "is" says whether s should contain v.
func Update[T comparable](s []T, v T, was, is bool, compare func(a, b T) int) []T {
	switch {
	case is && !was:
		return Insert(s, v, compare)
	case was && !is:
		return Delete(s, v, compare)
	}
	return s
}
