package control

import (
	"context"
	"errors"
	"io/fs"
	"os"
	"syscall"
)

// NotAdmitted explains a request without a response, if the socket seems to have refused this user. Otherwise it returns "".
func (c Client) NotAdmitted(err error) string {
	refusal := "user may not use the socket " + c.Socket + "; see FENCERIDER_WORKER_UID"
	gaveUp := errors.Is(err, context.Canceled) || errors.Is(err, context.DeadlineExceeded)
	switch {
	case c.Socket == "" || gaveUp:
		return ""
	case errors.Is(err, fs.ErrPermission):
		return "This " + refusal
	case !unsent(err) && needsAdmission(c.Socket):
		return "The sidecar has closed the connection, probably because this " + refusal
	}
	return ""
}

// needsAdmission reports whether this user is neither root nor the owner of a socket.
func needsAdmission(socket string) bool {
	var stat syscall.Stat_t
	return syscall.Stat(socket, &stat) == nil && os.Getuid() != 0 && os.Getuid() != int(stat.Uid)
}
