//go:build !unix

package socket

import "errors"

// This platform doesn't support the non-blocking socket system calls that the package uses.
const hasNonblockingCalls = false

func read(uintptr, []byte) (int, error) { return 0, errors.ErrUnsupported }

func write(uintptr, []byte) (int, error) { return 0, errors.ErrUnsupported }

func peek(uintptr, []byte) (int, error) { return 0, errors.ErrUnsupported }
