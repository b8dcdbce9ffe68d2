//go:build !unix

package socket

import "errors"

// hasCalls is false if the system has no calls on sockets that do not block.
const hasCalls = false

func read(uintptr, []byte) (int, error) { return 0, errors.ErrUnsupported }

func write(uintptr, []byte) (int, error) { return 0, errors.ErrUnsupported }

func peek(uintptr, []byte) (int, error) { return 0, errors.ErrUnsupported }
