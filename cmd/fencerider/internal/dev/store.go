package dev

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/url"
	"os"
	"os/exec"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/gofrs/flock"

	"github.com/starintel/fencerider/leaseclient/retry"
)

const (
	// storeTimeout limits how long the private lease store may take to start or stop.
	storeTimeout = 30 * time.Second
	pollEvery    = 10 * time.Millisecond
	storeSocket  = "valkey.sock"
)

// StoreURL returns the URL of the private lease store's Unix socket.
func (h Home) StoreURL() string {
	return (&url.URL{Scheme: "unix", Path: h.path(storeSocket)}).String()
}

// UseStore starts the private lease store, unless another dev session has already started it. Call
// release when done; the last session to do so stops the store.
func (h Home) UseStore(ctx context.Context) (release func() error, err error) {
	users := flock.New(h.path("users.lock"))
	err = h.withStoreLock(ctx, func(ctx context.Context) error {
		if !h.storeListens() {
			if err := h.startStore(ctx); err != nil {
				return err
			}
		}
		return users.RLock()
	})
	if err != nil {
		return nil, err
	}
	return func() error {
		return h.withStoreLock(context.WithoutCancel(ctx), func(ctx context.Context) error {
			_ = users.Unlock()
			defer func() { _ = users.Close() }()
			if last, err := users.TryLock(); !last || !h.storeListens() {
				return err
			}
			return h.stopStore(ctx)
		})
	}, nil
}

// withStoreLock calls f while holding a file lock that prevents other dev sessions from starting or
// stopping the lease store.
func (h Home) withStoreLock(ctx context.Context, f func(context.Context) error) error {
	ctx, cancel := context.WithTimeout(ctx, storeTimeout)
	defer cancel()
	lock := flock.New(h.path("valkey.lock"))
	if _, err := lock.TryLockContext(ctx, pollEvery); err != nil {
		return fmt.Errorf("wait for %s: %w", lock.Path(), err)
	}
	defer func() { _ = lock.Close() }()
	return f(ctx)
}

func (h Home) storeListens() bool {
	c, err := net.DialTimeout("unix", h.path(storeSocket), time.Second)
	if err == nil {
		_ = c.Close()
	}
	return err == nil
}

// storeCommand returns the command that runs the private lease store: valkey-server if it is
// installed, and otherwise the embedded store.
func (h Home) storeCommand() (*exec.Cmd, error) {
	cmd := exec.Command("valkey-server", "--port", "0", "--unixsocket", h.path(storeSocket), "--unixsocketperm", "600",
		"--dir", string(h), "--appendonly", "yes", "--appendfsync", "always", "--save", "")
	if errors.Is(cmd.Err, exec.ErrNotFound) {
		return h.embeddedCommand()
	}
	return cmd, h.clearEmbeddedMarker()
}

// startStore starts the private lease store and waits until it accepts connections. The store is
// detached from the terminal with setsid, so that Ctrl-C doesn't stop it before the worker has
// exited.
func (h Home) startStore(ctx context.Context) error {
	cmd, err := h.storeCommand()
	if err != nil {
		return fmt.Errorf("start the private lease store: %w", err)
	}
	log, err := os.Create(h.path("valkey.log"))
	if err != nil {
		return err
	}
	defer func() { _ = log.Close() }()
	cmd.Stdout, cmd.Stderr, cmd.SysProcAttr = log, log, &syscall.SysProcAttr{Setsid: true}
	if err := cmd.Start(); err != nil {
		return fmt.Errorf("start the private lease store: %w", err)
	}
	err = os.WriteFile(h.path("valkey.pid"), []byte(strconv.Itoa(cmd.Process.Pid)), 0o600)
	for err == nil && !h.storeListens() {
		if ended, _ := syscall.Wait4(cmd.Process.Pid, nil, syscall.WNOHANG, nil); ended > 0 {
			return fmt.Errorf("the private lease store exited during startup; see %s for the reason", log.Name())
		}
		retry.Sleep(ctx, pollEvery)
		err = ctx.Err()
	}
	if err != nil {
		_ = cmd.Process.Kill()
		return fmt.Errorf("start the private lease store, see %s: %w", log.Name(), err)
	}
	return cmd.Process.Release()
}

// stopStore sends SIGTERM to the private lease store, and waits until it has saved its data and
// stopped listening.
func (h Home) stopStore(ctx context.Context) error {
	text, err := os.ReadFile(h.path("valkey.pid"))
	if err != nil {
		return err
	}
	pid, _ := strconv.Atoi(strings.TrimSpace(string(text)))
	if pid <= 1 {
		return fmt.Errorf("%s does not contain a valid process ID", h.path("valkey.pid"))
	}
	err = syscall.Kill(pid, syscall.SIGTERM)
	for err == nil && h.storeListens() {
		retry.Sleep(ctx, pollEvery)
		err = ctx.Err()
	}
	return err
}
