package control

import (
	"context"
	"errors"
	"io/fs"
	"os"
	"syscall"
)

// AccessDeniedHint returns an explanation for a failed request if the likely cause is that the
// current user isn't allowed to use the control socket. Otherwise it returns "".
func (c Client) AccessDeniedHint(err error) string {
	refusal := "user is not allowed to use the socket " + c.Socket + "; check FENCERIDER_WORKER_UID"
	gaveUp := errors.Is(err, context.Canceled) || errors.Is(err, context.DeadlineExceeded)
	switch {
	case c.Socket == "" || gaveUp:
		return ""
	case errors.Is(err, fs.ErrPermission):
		return "This " + refusal
	case !wasNotSent(err) && isOtherUsersSocket(c.Socket):
		return "The sidecar closed the connection, probably because this " + refusal
	}
	return ""
}

// isOtherUsersSocket reports whether the current user is neither root nor the socket's owner.
func isOtherUsersSocket(socket string) bool {
	var stat syscall.Stat_t
	return syscall.Stat(socket, &stat) == nil && os.Getuid() != 0 && os.Getuid() != int(stat.Uid)
}
