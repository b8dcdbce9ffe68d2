package apikey

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/gofrs/flock"

	"github.com/starintel/fencerider/fence/atomicfile"
	"github.com/starintel/fencerider/leaseclient"
)

// Bounds of the file of keys.
const (
	maxFileBytes = 4 << 20
	// MaxKeys bounds the keys of one file, revoked ones included.
	MaxKeys = 10_000
	// MaxRules bounds the rules of one key, allowing and denying.
	MaxRules = 256
)

// Key is one key as the file keeps it. It holds no secret.
type Key struct {
	// ID names the credential in leases, logs and audit events.
	ID string `json:"id"`
	// PrincipalID owns the leases that the key acquires.
	PrincipalID string `json:"principal_id"`
	// ClientID names the software that uses it.
	ClientID string `json:"client_id"`
	Grant
	CreatedAt time.Time `json:"created_at"`
	// ExpiresAt and RevokedAt are zero while they do not apply.
	ExpiresAt time.Time `json:"expires_at,omitzero"`
	RevokedAt time.Time `json:"revoked_at,omitzero"`
	// ReplacedBy is the key that has taken its place.
	ReplacedBy string `json:"replaced_by,omitempty"`
	Note       string `json:"note,omitempty"`
	// Hash is the argon2id hash of the peppered secret.
	Hash string `json:"hash"`
}

// Active reports whether the key may be used at an instant.
func (k *Key) Active(now time.Time) bool {
	return k.RevokedAt.IsZero() && (k.ExpiresAt.IsZero() || now.Before(k.ExpiresAt))
}

// contents is the file.
type contents struct {
	Version int    `json:"version"`
	Keys    []*Key `json:"keys"`
}

// File is a file of keys. Its methods lock it against other processes.
type File struct {
	path string
	// inline is the content of a file that exists only in memory, and never changes.
	inline string
	// Show, if set, gets the text of a new key before the key is stored. If it fails, nothing is changed.
	Show func(text string) error
}

// OpenFile names a file of keys; it need not exist yet.
func OpenFile(path string) File { return File{path: path} }

// FromContent returns keys that can only be verified and listed. content is that of a file, and place names it in errors.
func FromContent(source, content string) File { return File{path: source, inline: content} }

// ErrNoKey says that the file has no key of that id.
var ErrNoKey = errors.New("there is no key of that id")

// load reads and checks the file. It fails if anybody but the owner can read the file.
func (f File) load() (*contents, fs.FileInfo, error) {
	if f.inline != "" {
		c, err := parse([]byte(f.inline), f.path)
		return c, nil, err
	}
	file, err := os.Open(f.path)
	if err != nil {
		return nil, nil, fmt.Errorf("open API keys: %w", err)
	}
	defer func() { _ = file.Close() }()
	fi, err := file.Stat()
	if err != nil {
		return nil, nil, fmt.Errorf("look at API keys: %w", err)
	}
	if err := atomicfile.CheckPrivate(fi); err != nil {
		return nil, nil, fmt.Errorf("API keys in %s: %w", f.path, err)
	}
	b, err := io.ReadAll(io.LimitReader(file, maxFileBytes+1))
	if err != nil {
		return nil, nil, fmt.Errorf("read API keys: %w", err)
	}
	if len(b) > maxFileBytes {
		return nil, nil, fmt.Errorf("API keys in %s: longer than %d bytes", f.path, maxFileBytes)
	}
	c, err := parse(b, f.path)
	return c, fi, err
}

// parse decodes and validates the content of a file. place names it in errors.
func parse(b []byte, source string) (*contents, error) {
	var c contents
	d := json.NewDecoder(bytes.NewReader(b))
	d.DisallowUnknownFields()
	if err := d.Decode(&c); err != nil {
		return nil, fmt.Errorf("API keys in %s cannot be read as JSON: %w", source, err)
	}
	if _, err := d.Token(); !errors.Is(err, io.EOF) {
		return nil, fmt.Errorf("API keys in %s: something follows the keys", source)
	}
	if err := c.validate(); err != nil {
		return nil, fmt.Errorf("API keys in %s: %w", source, err)
	}
	return &c, nil
}

// validate checks the file's version and keys.
func (c *contents) validate() error {
	if c.Version != 1 {
		return fmt.Errorf("version %d is unknown, want 1", c.Version)
	}
	if len(c.Keys) > MaxKeys {
		return fmt.Errorf("more than %d keys", MaxKeys)
	}
	seen := make(map[string]bool)
	for _, k := range c.Keys {
		if k == nil {
			return errors.New("a key is null")
		}
		if err := k.validate(); err != nil {
			return fmt.Errorf("key %.64q: %w", k.ID, err)
		}
		if seen[k.ID] {
			return fmt.Errorf("key %q occurs twice", k.ID)
		}
		seen[k.ID] = true
	}
	return nil
}

func (k *Key) validate() error {
	for _, f := range [...]struct{ name, value string }{{"id", k.ID}, {"principal_id", k.PrincipalID}, {"client_id", k.ClientID}} {
		if err := leaseclient.ValidateIdentifier(f.name, f.value); err != nil {
			return err
		}
	}
	if err := leaseclient.ValidateText("note", k.Note); err != nil {
		return err
	}
	if len(k.Allow)+len(k.Deny) > MaxRules {
		return &leaseclient.InvalidError{Field: "allow, deny", Reason: fmt.Sprintf("more than %d rules", MaxRules)}
	}
	if _, err := parseHash(k.Hash); err != nil {
		return err
	}
	return k.Grant.Validate()
}

// update changes the file in one step: a reader sees it before or after the change. It creates a file that does not exist. do makes the
// change and returns the text of a new key.
func (f File) update(do func(c *contents) (text string, err error)) error {
	// If the path is a link, the file behind it is changed, since others may know the file by its own name.
	if path, err := filepath.EvalSymlinks(f.path); err == nil {
		f.path = path
	}
	if err := os.MkdirAll(filepath.Dir(f.path), 0o700); err != nil {
		return fmt.Errorf("create directory of API keys: %w", err)
	}
	lock := flock.New(f.path+".lock", flock.SetPermissions(0o600))
	if err := lock.Lock(); err != nil {
		return fmt.Errorf("lock API keys: %w", err)
	}
	defer func() { _ = lock.Unlock() }()
	c, _, err := f.load()
	if errors.Is(err, fs.ErrNotExist) {
		c, err = &contents{Version: 1, Keys: []*Key{}}, nil
	}
	if err != nil {
		return err
	}
	text, err := do(c)
	if err != nil {
		return err
	}
	if err := c.validate(); err != nil {
		return err
	}
	b, err := json.MarshalIndent(c, "", "  ")
	if err != nil {
		return fmt.Errorf("write API keys: %w", err)
	}
	shown := text != "" && f.Show != nil
	if shown {
		if err := f.Show(text); err != nil {
			return fmt.Errorf("show the new key, so nothing was changed: %w", err)
		}
	}
	if err := atomicfile.Write(f.path, append(b, '\n')); err != nil {
		if shown {
			err = fmt.Errorf("%w; do not use the key that was shown", err)
		}
		return fmt.Errorf("write API keys: %w", err)
	}
	return nil
}

// Create adds a key and returns it with its whole text, which is shown once and stored nowhere. Create makes the id, the creation time
// and the hash.
func (f File) Create(k Key, pepper []byte) (*Key, string, error) {
	if len(pepper) < MinPepperBytes {
		return nil, "", fmt.Errorf("the pepper is shorter than %d bytes", MinPepperBytes)
	}
	k.ID, k.CreatedAt, k.RevokedAt = leaseclient.NewID("key"), time.Now().UTC().Truncate(time.Second), time.Time{}
	secret := newSecret()
	k.Hash = newHash(pepper, secret)
	if err := k.validate(); err != nil {
		return nil, "", err
	}
	text := format(k.ID, secret)
	if err := f.update(func(c *contents) (string, error) {
		c.Keys = append(c.Keys, &k)
		return text, nil
	}); err != nil {
		return nil, "", err
	}
	return &k, text, nil
}

// Rotate creates a key with the permissions, the principal and the expiry of an existing key. The old key stays valid for the time
// overlap, so that clients can switch without a gap. Zero ends it at once. Both changes happen in one step. A key that was revoked,
// has expired or was rotated before cannot be rotated.
func (f File) Rotate(id string, overlap time.Duration, now time.Time, pepper []byte) (old, created *Key, text string, err error) {
	switch {
	case len(pepper) < MinPepperBytes:
		return nil, nil, "", fmt.Errorf("the pepper is shorter than %d bytes", MinPepperBytes)
	case overlap < 0 || overlap > MaxOverlap:
		return nil, nil, "", fmt.Errorf("the overlap must be from 0 to %v", MaxOverlap)
	}
	now = now.UTC().Truncate(time.Second)
	secret := newSecret()
	hash := newHash(pepper, secret)
	err = f.update(func(c *contents) (string, error) {
		i := slices.IndexFunc(c.Keys, func(k *Key) bool { return k.ID == id })
		if i < 0 {
			return "", ErrNoKey
		}
		old = c.Keys[i]
		switch {
		case !old.RevokedAt.IsZero():
			return "", fmt.Errorf("key %s is revoked; create a new one", id)
		case !old.Active(now):
			return "", fmt.Errorf("key %s has expired; create a new one", id)
		case old.ReplacedBy != "":
			return "", fmt.Errorf("key %s was rotated before; rotate %s, which replaced it", id, old.ReplacedBy)
		}
		next := *old
		next.ID, next.Hash, next.CreatedAt = leaseclient.NewID("key"), hash, now
		created, old.ReplacedBy, text = &next, next.ID, format(next.ID, secret)
		if overlap == 0 {
			old.RevokedAt = now
		} else if end := now.Add(overlap); old.ExpiresAt.IsZero() || end.Before(old.ExpiresAt) {
			old.ExpiresAt = end
		}
		c.Keys = append(c.Keys, created)
		return text, nil
	})
	if err != nil {
		return nil, nil, "", err
	}
	return old, created, text, nil
}

// MaxOverlap bounds how long a rotated key stays valid beside its successor.
const MaxOverlap = 30 * 24 * time.Hour

// Revoke ends a key at once. The key stays in the file, so that people who look up its id find it. Revoking a key twice is no error.
func (f File) Revoke(id string) (*Key, error) {
	var out *Key
	err := f.update(func(c *contents) (string, error) {
		i := slices.IndexFunc(c.Keys, func(k *Key) bool { return k.ID == id })
		if i < 0 {
			return "", ErrNoKey
		}
		if out = c.Keys[i]; out.RevokedAt.IsZero() {
			out.RevokedAt = time.Now().UTC().Truncate(time.Second)
		}
		return "", nil
	})
	return out, err
}

// List returns every key of the file.
func (f File) List() ([]*Key, error) {
	c, _, err := f.load()
	if err != nil {
		return nil, err
	}
	return c.Keys, nil
}
