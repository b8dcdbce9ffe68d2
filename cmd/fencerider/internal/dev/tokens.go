package dev

import (
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"sync"
)

// tokenFile is the name of a file in each dev session's directory. It stores the highest fencing
// token that the private lease store has granted to any session in that directory.
const tokenFile = "highest-token"

// TokenFloor returns the highest fencing token recorded by any dev session. The private lease store
// must issue tokens above it, because existing documents still carry the old tokens in their
// stamps.
//
// The floor is needed because the embedded store loses its tokens when it stops, and valkey-server
// doesn't know the tokens that the embedded store issued. If only valkey-server has ever been used,
// TokenFloor returns zero.
func (h Home) TokenFloor() (token uint64) {
	if !h.has(embeddedUsed) {
		return 0
	}
	for _, dir := range h.Runs(tokenFile) {
		token = max(token, highestToken(dir))
	}
	return token
}

// highestToken returns the fencing token stored in dir's [tokenFile], or zero if the file is
// missing.
func highestToken(dir string) uint64 {
	text, _ := os.ReadFile(filepath.Join(dir, tokenFile))
	token, _ := strconv.ParseUint(string(text), 10, 64)
	return token
}

// TokenRecorder saves a dev session's highest fencing token to disk, for [Home.TokenFloor]. It is
// safe for concurrent use. A nil TokenRecorder records nothing.
type TokenRecorder struct {
	dir string

	mu      sync.Mutex
	highest uint64
}

// NewTokenRecorder returns a TokenRecorder for the dev session in dir.
func NewTokenRecorder(dir string) *TokenRecorder {
	return &TokenRecorder{dir: dir, highest: highestToken(dir)}
}

// record saves token if it is the highest so far. It overwrites the file's digits in place instead
// of truncating the file, so that a SIGKILL can't leave the file empty.
func (t *TokenRecorder) record(token uint64) error {
	if t == nil {
		return nil
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	if token <= t.highest {
		return nil
	}
	f, err := os.OpenFile(filepath.Join(t.dir, tokenFile), os.O_WRONLY|os.O_CREATE, 0o600)
	if err != nil {
		return err
	}
	defer func() { _ = f.Close() }()
	if _, err = fmt.Fprintf(f, "%016d", token); err == nil {
		t.highest = token
	}
	return err
}
