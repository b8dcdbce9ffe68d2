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
	// valkeyTime limits how long the private lease store may take to start or stop.
	valkeyTime = 30 * time.Second
	pollEvery  = 10 * time.Millisecond
)

// ErrNoValkey means that the private lease store cannot be started, because valkey-server is not installed.
var ErrNoValkey = errors.New("valkey-server is not installed: run `sudo apt install valkey-server` or `sudo dnf install valkey`, " +
	"or name a server with FENCERIDER_VALKEY_URL=valkey://127.0.0.1:6379")

// ValkeyURL is the address of the private lease store.
func (h Home) ValkeyURL() string {
	return (&url.URL{Scheme: "unix", Path: h.path("valkey.sock")}).String()
}

// UseValkey starts the private lease store, unless another run has done so. The last run that calls leave stops the store.
func (h Home) UseValkey(ctx context.Context) (leave func() error, err error) {
	users := flock.New(h.path("users.lock"))
	err = h.exclusively(ctx, func(ctx context.Context) error {
		if !h.valkeyListens() {
			if err := h.startValkey(ctx); err != nil {
				return err
			}
		}
		return users.RLock()
	})
	if err != nil {
		return nil, err
	}
	return func() error {
		return h.exclusively(context.WithoutCancel(ctx), func(ctx context.Context) error {
			_ = users.Unlock()
			defer func() { _ = users.Close() }()
			if last, err := users.TryLock(); !last || !h.valkeyListens() {
				return err
			}
			return h.stopValkey(ctx)
		})
	}, nil
}

// exclusively calls f while no other run starts or stops the store.
func (h Home) exclusively(ctx context.Context, f func(context.Context) error) error {
	ctx, cancel := context.WithTimeout(ctx, valkeyTime)
	defer cancel()
	lock := flock.New(h.path("valkey.lock"))
	if _, err := lock.TryLockContext(ctx, pollEvery); err != nil {
		return fmt.Errorf("wait for %s: %w", lock.Path(), err)
	}
	defer func() { _ = lock.Close() }()
	return f(ctx)
}

func (h Home) valkeyListens() bool {
	c, err := net.DialTimeout("unix", h.path("valkey.sock"), time.Second)
	if err == nil {
		_ = c.Close()
	}
	return err == nil
}

// startValkey starts the server in its own session, so that Ctrl-C stops the worker first.
func (h Home) startValkey(ctx context.Context) error {
	cmd := exec.Command("valkey-server", "--port", "0", "--unixsocket", h.path("valkey.sock"), "--unixsocketperm", "600",
		"--dir", string(h), "--appendonly", "yes", "--appendfsync", "always", "--save", "")
	if errors.Is(cmd.Err, exec.ErrNotFound) {
		return ErrNoValkey
	}
	log, err := os.Create(h.path("valkey.log"))
	if err != nil {
		return err
	}
	defer func() { _ = log.Close() }()
	cmd.Stdout, cmd.Stderr, cmd.SysProcAttr = log, log, &syscall.SysProcAttr{Setsid: true}
	if err := cmd.Start(); err != nil {
		return fmt.Errorf("start valkey-server: %w", err)
	}
	err = os.WriteFile(h.path("valkey.pid"), []byte(strconv.Itoa(cmd.Process.Pid)), 0o600)
	for err == nil && !h.valkeyListens() {
		if ended, _ := syscall.Wait4(cmd.Process.Pid, nil, syscall.WNOHANG, nil); ended > 0 {
			return fmt.Errorf("valkey-server exited at its start; %s says why", log.Name())
		}
		retry.Sleep(ctx, pollEvery)
		err = ctx.Err()
	}
	if err != nil {
		_ = cmd.Process.Kill()
		return fmt.Errorf("start valkey-server, see %s: %w", log.Name(), err)
	}
	return cmd.Process.Release()
}

// stopValkey stops a running server, and waits until it has written its data.
func (h Home) stopValkey(ctx context.Context) error {
	text, err := os.ReadFile(h.path("valkey.pid"))
	if err != nil {
		return err
	}
	pid, _ := strconv.Atoi(strings.TrimSpace(string(text)))
	if pid <= 1 {
		return fmt.Errorf("%s names no process", h.path("valkey.pid"))
	}
	err = syscall.Kill(pid, syscall.SIGTERM)
	for err == nil && h.valkeyListens() {
		retry.Sleep(ctx, pollEvery)
		err = ctx.Err()
	}
	return err
}
