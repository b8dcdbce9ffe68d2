package control

import (
	"context"
	"errors"
	"io/fs"
	"os"
	"syscall"
)

// AccessDeniedHint explains a request without a response, if the socket seems to have refused this user. Otherwise it returns "".
func (c Client) AccessDeniedHint(err error) string {
	refusal := "user may not use the socket " + c.Socket + "; see FENCERIDER_WORKER_UID"
	gaveUp := errors.Is(err, context.Canceled) || errors.Is(err, context.DeadlineExceeded)
	switch {
	case c.Socket == "" || gaveUp:
		return ""
	case errors.Is(err, fs.ErrPermission):
		return "This " + refusal
	case !wasNotSent(err) && isOtherUsersSocket(c.Socket):
		return "The sidecar has closed the connection, probably because this " + refusal
	}
	return ""
}

// isOtherUsersSocket reports whether this user is neither root nor the owner of a socket.
func isOtherUsersSocket(socket string) bool {
	var stat syscall.Stat_t
	return syscall.Stat(socket, &stat) == nil && os.Getuid() != 0 && os.Getuid() != int(stat.Uid)
}
