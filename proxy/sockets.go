package proxy

import (
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"slices"
	"syscall"
	"time"

	"go.uber.org/zap"
)

// CheckSocketPath returns an error if path is too long for a Unix socket.
func CheckSocketPath(path string) error {
	if len(path) > 100 {
		return fmt.Errorf("socket path %s exceeds the 100-byte limit for Unix sockets; use a shorter FENCERIDER_SOCKET_DIR", path)
	}
	return nil
}

// listenUnix creates a Unix socket with the given file mode. It replaces a socket file left behind
// by a dead process, but fails if another process is still listening on path.
func listenUnix(path string, mode os.FileMode) (net.Listener, error) {
	if err := CheckSocketPath(path); err != nil {
		return nil, err
	}
	if err := os.MkdirAll(filepath.Dir(path), 0o700); err != nil {
		return nil, fmt.Errorf("create socket directory: %w", err)
	}
	if fi, err := os.Lstat(path); err == nil {
		if fi.Mode()&os.ModeSocket == 0 {
			return nil, fmt.Errorf("%s exists and is not a socket", path)
		}
		c, err := net.DialTimeout("unix", path, time.Second)
		if err == nil {
			_ = c.Close()
			return nil, fmt.Errorf("%s is in use by another process; "+
				"give each sidecar on this machine a different FENCERIDER_SOCKET_DIR", path)
		}
		if !errors.Is(err, syscall.ECONNREFUSED) {
			return nil, fmt.Errorf("check whether %s is in use: %w", path, err)
		}
		if err := os.Remove(path); err != nil {
			return nil, fmt.Errorf("remove stale socket: %w", err)
		}
	}
	// Create the socket accessible only to its owner, so that nobody else can connect before the
	// requested mode is set.
	old := syscall.Umask(0o177)
	ln, err := net.Listen("unix", path)
	syscall.Umask(old)
	if err != nil {
		return nil, err
	}
	if err := os.Chmod(path, mode); err != nil {
		_ = ln.Close()
		return nil, fmt.Errorf("set socket mode: %w", err)
	}
	return ln, nil
}

// isOwnerOrRoot reports whether uid is the sidecar's own user or root. Both have full access to the
// sidecar's sockets.
func isOwnerOrRoot(uid int) bool { return uid == 0 || uid == os.Getuid() }

// uidListener accepts connections only from the sidecar's own user, root, and the workers' users.
// This check protects against a socket file mode that is accidentally too permissive.
type uidListener struct {
	net.Listener
	log     *zap.Logger
	workers []int
}

// Accept implements [net.Listener].
func (g uidListener) Accept() (net.Conn, error) {
	for {
		c, err := g.Listener.Accept()
		if err != nil {
			return nil, err
		}
		uid, err := peerUID(c)
		if err == nil && (isOwnerOrRoot(uid) || slices.Contains(g.workers, uid)) {
			return c, nil
		}
		g.log.Warn("refused a socket connection from a Unix user that is not authorized", zap.Int("uid", uid), zap.Error(err))
		_ = c.Close()
	}
}
