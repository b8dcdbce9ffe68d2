// Package sorted keeps the lists of the job scheduler in order, as plain slices. These lists mostly grow at their end and shrink
// at their start, which moves no element. Any other change copies a part of the slice.
//
// This package may change with any version: other programs must not import it.
package sorted

import "slices"

// Insert adds v to a sorted slice.
func Insert[T any](s []T, v T, compare func(a, b T) int) []T {
	if len(s) == 0 || compare(s[len(s)-1], v) <= 0 {
		return append(s, v)
	}
	i, _ := slices.BinarySearchFunc(s, v, compare)
	return slices.Insert(s, i, v)
}

// Delete removes v from a sorted slice that has it.
func Delete[T comparable](s []T, v T, compare func(a, b T) int) []T {
	i, found := slices.BinarySearchFunc(s, v, compare)
	if !found || s[i] != v {
		// Times with and without a monotonic reading have no common order after a step of the wall clock.
		i = slices.Index(s, v)
	}
	if i >= len(s)/2 {
		return slices.Delete(s, i, i+1)
	}
	copy(s[1:], s[:i])
	clear(s[:1])
	return s[1:]
}

// Update inserts or deletes v if its membership changes. was says whether the slice has v, and is whether it shall have v.
func Update[T comparable](s []T, v T, was, is bool, compare func(a, b T) int) []T {
	switch {
	case is && !was:
		return Insert(s, v, compare)
	case was && !is:
		return Delete(s, v, compare)
	}
	return s
}
