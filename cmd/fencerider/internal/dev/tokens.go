package dev

import (
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"sync"
)

// tokenFile is in the directory of a run. It has the highest fencing token that the private store has granted to a run there.
const tokenFile = "highest-token"

// TokenFloor returns the token above which the private store must continue, because documents keep their stamps. The embedded store
// forgets its tokens, and valkey-server does not know them. A home that has only had valkey-server needs no floor.
func (h Home) TokenFloor() (token uint64) {
	if !h.has(embeddedUsed) {
		return 0
	}
	for _, dir := range h.Runs(tokenFile) {
		token = max(token, highestToken(dir))
	}
	return token
}

// highestToken reads a [tokenFile]. A missing file counts as zero.
func highestToken(dir string) uint64 {
	text, _ := os.ReadFile(filepath.Join(dir, tokenFile))
	token, _ := strconv.ParseUint(string(text), 10, 64)
	return token
}

// TokenRecorder records the highest token of a run for [Home.TokenFloor]. It is safe for concurrent use, and nil records nothing.
type TokenRecorder struct {
	dir string

	mu      sync.Mutex
	highest uint64
}

// NewTokenRecorder returns the record of the run in a directory.
func NewTokenRecorder(dir string) *TokenRecorder {
	return &TokenRecorder{dir: dir, highest: highestToken(dir)}
}

// record records a token. It overwrites digits in place, so that kill -9 cannot leave an empty file.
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
