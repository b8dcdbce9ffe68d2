package workers

import (
	"bytes"
	"crypto/sha256"
	"crypto/subtle"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"slices"

	"go.yaml.in/yaml/v3"

	"github.com/starintel/fencerider/fence/policy"
	"github.com/starintel/fencerider/leaseclient"
)

// Limits for the workers file.
const (
	// MaxBytes is the maximum size of the workers file.
	MaxBytes = 1 << 20
	// MaxWorkers is the maximum number of workers in a file, and maxScopes is the maximum number of
	// lease patterns per worker.
	MaxWorkers = 1000
	maxScopes  = 100
	// minToken is the minimum length of a worker's token, in bytes.
	minToken = 16
)

// ErrUnknown means that the connecting client doesn't match any entry in the workers file.
var ErrUnknown = errors.New("the client's UID or token doesn't match any worker in the workers file")

// Worker is a parsed entry of the workers file. It is immutable.
type Worker struct {
	// Name identifies the worker in logs.
	Name string
	// uid is the Unix user ID that the worker's processes must run as. It is negative if any user
	// is allowed.
	uid int
	// token is the SHA-256 hash of the worker's token, or nil if no token is required.
	token  []byte
	scopes []scope
	// ineffective describes each of the worker's lease patterns that can never match. These
	// patterns are omitted from scopes.
	ineffective []string
}

// scope is a lease pattern. It has one glob for each component of [leaseclient.Identity], in the
// same order.
type scope [7]policy.Glob

// Allows reports whether the worker may use the lease for id.
func (w *Worker) Allows(id leaseclient.Identity) bool {
	parts := [...]string{id.TenantID, id.ProgramID, id.TargetNamespace, id.TargetID, id.ActorName, id.WorkflowName, id.OperationClass}
next:
	for _, s := range w.scopes {
		for i, g := range s {
			if !g.Match(parts[i]) {
				continue next
			}
		}
		return true
	}
	return false
}

// Workers is a parsed workers file. It is immutable and safe for concurrent use.
type Workers struct{ list []*Worker }

// file is the YAML structure of the workers file.
type file struct {
	Version int           `yaml:"version"`
	Workers []workerEntry `yaml:"workers"`
}

// workerEntry is the YAML structure of one worker in the workers file.
type workerEntry struct {
	Name   string              `yaml:"name"`
	UID    *int                `yaml:"uid"`
	Token  string              `yaml:"token_sha256"`
	Leases []map[string]string `yaml:"leases"`
}

// components lists the YAML field names of the components of [leaseclient.Identity], in order.
var components = [7]string{"tenant_id", "program_id", "target_namespace", "target_id", "actor_name", "workflow_name", "operation_class"}

// Parse parses and validates a workers file. Its errors say what is wrong and where.
func Parse(data []byte) (*Workers, error) {
	if len(data) > MaxBytes {
		return nil, fmt.Errorf("the workers file is larger than the limit of %d bytes", MaxBytes)
	}
	var f file
	dec := yaml.NewDecoder(bytes.NewReader(data))
	dec.KnownFields(true)
	if err := dec.Decode(&f); err != nil {
		return nil, explain(data, err)
	}
	if err := dec.Decode(&struct{}{}); !errors.Is(err, io.EOF) {
		return nil, errors.New("the workers file must contain only one YAML document")
	}
	switch {
	case f.Version != 1:
		return nil, fmt.Errorf("unsupported workers file version %d; set version: 1", f.Version)
	case len(f.Workers) == 0:
		return nil, errors.New("the workers file lists no workers, so every connection would be refused")
	case len(f.Workers) > MaxWorkers:
		return nil, fmt.Errorf("the workers file can't list more than %d workers", MaxWorkers)
	}
	out := &Workers{}
	seen := map[string]bool{}
	for i, l := range f.Workers {
		w, err := l.worker()
		if err != nil {
			return nil, fmt.Errorf("%s: %w", locationOf(data, i), err)
		}
		key := fmt.Sprintf("%d %x", w.uid, w.token)
		if seen[w.Name] || seen[key] {
			return nil, fmt.Errorf("%s: worker %s has the same name, or the same uid and token, as an earlier entry",
				locationOf(data, i), w.Name)
		}
		seen[w.Name], seen[key] = true, true
		out.list = append(out.list, w)
	}
	if !slices.ContainsFunc(out.list, func(w *Worker) bool { return len(w.scopes) > 0 }) {
		return nil, errors.New(out.IneffectivePatterns()[0])
	}
	return out, nil
}

// IneffectivePatterns describes each lease pattern that can never match. Earlier releases accepted
// such patterns, so for compatibility [Parse] refuses a file only if no worker has a usable
// pattern.
func (ws *Workers) IneffectivePatterns() (out []string) {
	for _, w := range ws.list {
		out = append(out, w.ineffective...)
	}
	return out
}

// worker validates the entry and converts it to a [Worker].
func (l workerEntry) worker() (*Worker, error) {
	if err := leaseclient.ValidateIdentifier("name", l.Name); err != nil {
		return nil, err
	}
	w := &Worker{Name: l.Name, uid: -1}
	if l.UID != nil {
		w.uid = *l.UID
		if w.uid < 0 {
			return nil, errors.New("uid must not be negative")
		}
	}
	if l.Token != "" {
		var err error
		if w.token, err = hex.DecodeString(l.Token); err != nil || len(w.token) != sha256.Size {
			return nil, errors.New("token_sha256 must be 64 hexadecimal digits; `fencerider worker-token` creates a token and its hash")
		}
	}
	switch {
	case w.uid < 0 && w.token == nil:
		return nil, errors.New("set uid or token_sha256, or any client could connect as this worker")
	case len(l.Leases) == 0:
		return nil, errors.New("leases is empty, so this worker couldn't write anything; add at least one lease pattern")
	case len(l.Leases) > maxScopes:
		return nil, fmt.Errorf("a worker can't have more than %d lease patterns", maxScopes)
	}
	for i, m := range l.Leases {
		var s scope
		usable := true
		for k, name := range components {
			text, ok := m[name]
			if !ok {
				text = "*"
			}
			delete(m, name)
			g, err := policy.ParseComponentGlob(text)
			if errors.Is(err, policy.ErrNeverMatches) {
				usable, w.ineffective = false, append(w.ineffective, fmt.Sprintf("worker %s: leases[%d].%s: %v", l.Name, i, name, err))
			} else if err != nil {
				return nil, fmt.Errorf("leases[%d].%s: %w", i, name, err)
			}
			s[k] = g
		}
		for name := range m {
			return nil, fmt.Errorf("leases[%d]: %s", i, unknownKey(name, components[:]))
		}
		if usable {
			w.scopes = append(w.scopes, s)
		}
	}
	return w, nil
}

// Admit returns the first worker that matches the peer's UID and the given token, which may be
// empty. If no worker matches, the error wraps [ErrUnknown], along with any error from looking up
// the UID.
func (ws *Workers) Admit(p *Peer, token string) (*Worker, error) {
	sum := sha256.Sum256([]byte(token))
	var found *Worker
	var uidErr error
	uid := -1
	for _, w := range ws.list {
		fits := true
		if w.uid >= 0 {
			if uid < 0 && uidErr == nil {
				uid, uidErr = p.UID()
			}
			fits = uidErr == nil && uid == w.uid
		}
		if w.token != nil {
			// Compare the token with every entry, so that the timing does not reveal
			// which one matched.
			same := subtle.ConstantTimeCompare(sum[:], w.token) == 1
			fits = fits && same && len(token) >= minToken
		}
		if fits && found == nil {
			found = w
		}
	}
	if found == nil {
		return nil, errors.Join(ErrUnknown, uidErr)
	}
	return found, nil
}

// UIDs returns the user IDs that are listed in the workers file. Unix socket listeners check their
// peers against this list.
func (ws *Workers) UIDs() []int {
	var out []int
	for _, w := range ws.list {
		if w.uid >= 0 {
			out = append(out, w.uid)
		}
	}
	return out
}

// NeedTokens reports whether any worker requires a token, and returns the name of the first such
// worker. The sidecar can check tokens only if it authenticates upstream on behalf of its workers.
func (ws *Workers) NeedTokens() (string, bool) {
	for _, w := range ws.list {
		if w.token != nil {
			return w.Name, true
		}
	}
	return "", false
}
