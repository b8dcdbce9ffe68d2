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

// EmbeddedCommand is the hidden command below `fencerider dev` that calls [Home.ServeEmbedded]. The embedded store is a
// process of its own, because it must outlive the run that has started it.
const EmbeddedCommand = "embedded-store"

const (
	// embeddedFile exists if the latest private store is the embedded one.
	embeddedFile = "embedded"
	// embeddedUsed exists if the home has ever had the embedded store.
	embeddedUsed = "embedded-used"
)

// Embedded reports whether the private lease store is the embedded one.
func (h Home) Embedded() bool { return h.has(embeddedFile) }

// embeddedCommand returns the command of the embedded store. The store gets none of the worker's secrets.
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

// ServeEmbedded runs the embedded store until ctx ends. Its data ends with it.
func (h Home) ServeEmbedded(ctx context.Context) error {
	if h.storeListens() {
		return errors.New("the private lease store runs already")
	}
	// A store that was killed has left its socket.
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

// remove deletes a file of the home, if it exists.
func (h Home) remove(name string) error {
	if err := os.Remove(h.path(name)); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return nil
}
