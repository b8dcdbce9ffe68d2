package dev

import (
	"context"
	"errors"
	"io/fs"
	"net"
	"os"
	"os/exec"

	"github.com/starintel/fencerider/leaseclient/minivalkey"
)

// EmbeddedCommand is the name of the hidden `fencerider dev` subcommand that calls
// [Home.ServeEmbedded]. The embedded lease store runs as a separate process, because it must be
// able to outlive the dev session that started it.
const EmbeddedCommand = "embedded-store"

const (
	// embeddedFile is a marker file that exists if the most recently started lease store is the
	// embedded store and not valkey-server.
	embeddedFile = "embedded"
	// embeddedUsed is a marker file that exists if the embedded store has ever been used in this
	// [Home].
	embeddedUsed = "embedded-used"
)

// Embedded reports whether the private lease store is the embedded in-memory store and not
// valkey-server.
func (h Home) Embedded() bool { return h.has(embeddedFile) }

// embeddedCommand returns the command that runs the embedded store, and creates the marker files.
// The command has an empty environment, so that it doesn't inherit the worker's secrets.
func (h Home) embeddedCommand() (*exec.Cmd, error) {
	program, err := os.Executable()
	if err != nil {
		return nil, err
	}
	cmd := exec.Command(program, "dev", EmbeddedCommand, string(h))
	cmd.Env = []string{}
	return cmd, errors.Join(os.WriteFile(h.path(embeddedUsed), nil, 0o600), os.WriteFile(h.path(embeddedFile), nil, 0o600))
}

func (h Home) clearEmbeddedMarker() error { return h.remove(embeddedFile) }

// ServeEmbedded runs the embedded lease store until ctx is done. The store's data is kept in memory
// only, and is lost when it stops.
func (h Home) ServeEmbedded(ctx context.Context) error {
	if h.storeListens() {
		return errors.New("the private lease store is already running")
	}
	// Remove any socket file left behind by a store that was killed.
	if err := h.remove(storeSocket); err != nil {
		return err
	}
	l, err := net.Listen("unix", h.path(storeSocket))
	if err != nil {
		return err
	}
	defer func() { _ = l.Close() }()
	if err := os.Chmod(h.path(storeSocket), 0o600); err != nil {
		return err
	}
	return minivalkey.Serve(ctx, l)
}

func (h Home) has(name string) bool {
	_, err := os.Stat(h.path(name))
	return err == nil
}

// remove deletes the named file from the directory h. A missing file isn't an error.
func (h Home) remove(name string) error {
	if err := os.Remove(h.path(name)); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return nil
}
