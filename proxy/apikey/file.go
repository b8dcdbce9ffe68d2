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

// Size limits for the API key file.
const (
	maxFileBytes = 4 << 20
	// MaxKeys is the maximum number of API keys in a file, including revoked keys.
	MaxKeys = 10_000
	// MaxRules is the maximum number of allow and deny rules, combined, that one API key can have.
	MaxRules = 256
)

// Key is an API key's record in the key file. It contains a hash of the secret, but not the secret
// itself.
type Key struct {
	// ID identifies the API key in leases, logs and audit events.
	ID string `json:"id"`
	// PrincipalID is the owner of the leases that are acquired with this API key.
	PrincipalID string `json:"principal_id"`
	// ClientID identifies the application that uses this API key.
	ClientID string `json:"client_id"`
	Grant
	CreatedAt time.Time `json:"created_at"`
	// ExpiresAt is zero if the API key never expires. RevokedAt is zero unless it has been revoked.
	ExpiresAt time.Time `json:"expires_at,omitzero"`
	RevokedAt time.Time `json:"revoked_at,omitzero"`
	// ReplacedBy is the ID of the API key that replaced this key in a rotation, if any.
	ReplacedBy string `json:"replaced_by,omitempty"`
	Note       string `json:"note,omitempty"`
	// Hash is the argon2id hash of the peppered secret.
	Hash string `json:"hash"`
}

// Active reports whether the API key is neither revoked nor expired at the given time.
func (k *Key) Active(now time.Time) bool {
	return k.RevokedAt.IsZero() && (k.ExpiresAt.IsZero() || now.Before(k.ExpiresAt))
}

// contents is the JSON structure of the API key file.
type contents struct {
	Version int    `json:"version"`
	Keys    []*Key `json:"keys"`
}

// File is a file that stores API keys. Methods that modify it take a file lock, so several
// processes can update it safely.
type File struct {
	path string
	// inline, if not empty, holds read-only content that is used instead of a file on disk.
	inline string
	// Show, if set, is called with a new API key, including its secret, before the key is saved. If
	// Show returns an error, the file is left unchanged.
	Show func(text string) error
}

// OpenFile returns a [File] for the API keys at path. The file doesn't have to exist yet.
func OpenFile(path string) File { return File{path: path} }

// FromContent returns an in-memory [File] whose API keys can be verified and listed, but not
// modified. content has the same format as a key file, and source is the name to use in error
// messages.
func FromContent(source, content string) File { return File{path: source, inline: content} }

// ErrNoKey is returned when the file contains no API key with the requested ID.
var ErrNoKey = errors.New("no API key has that ID")

// load reads and validates the API key file. It fails if the file is readable by anyone but its
// owner.
func (f File) load() (*contents, fs.FileInfo, error) {
	if f.inline != "" {
		c, err := parse([]byte(f.inline), f.path)
		return c, nil, err
	}
	file, err := os.Open(f.path)
	if err != nil {
		return nil, nil, fmt.Errorf("open the API key file: %w", err)
	}
	defer func() { _ = file.Close() }()
	fi, err := file.Stat()
	if err != nil {
		return nil, nil, fmt.Errorf("stat the API key file: %w", err)
	}
	if err := atomicfile.CheckPrivate(fi); err != nil {
		return nil, nil, fmt.Errorf("cannot load the API keys in %s: %w", f.path, err)
	}
	b, err := io.ReadAll(io.LimitReader(file, maxFileBytes+1))
	if err != nil {
		return nil, nil, fmt.Errorf("read the API key file: %w", err)
	}
	if len(b) > maxFileBytes {
		return nil, nil, fmt.Errorf("API key file %s is larger than the limit of %d bytes", f.path, maxFileBytes)
	}
	c, err := parse(b, f.path)
	return c, fi, err
}

// parse decodes and validates the content of an API key file. source is the name to use in error
// messages.
func parse(b []byte, source string) (*contents, error) {
	var c contents
	d := json.NewDecoder(bytes.NewReader(b))
	d.DisallowUnknownFields()
	if err := d.Decode(&c); err != nil {
		return nil, fmt.Errorf("cannot parse the API keys in %s as JSON: %w", source, err)
	}
	if _, err := d.Token(); !errors.Is(err, io.EOF) {
		return nil, fmt.Errorf("cannot parse the API keys in %s: unexpected data after the JSON object", source)
	}
	if err := c.validate(); err != nil {
		return nil, fmt.Errorf("cannot load the API keys in %s: %w", source, err)
	}
	return &c, nil
}

// validate checks the file's format version and each of its API keys.
func (c *contents) validate() error {
	if c.Version != 1 {
		return fmt.Errorf("unsupported API key file version %d; only version 1 is supported", c.Version)
	}
	if len(c.Keys) > MaxKeys {
		return fmt.Errorf("too many API keys; the limit is %d, including revoked keys", MaxKeys)
	}
	seen := make(map[string]bool)
	for _, k := range c.Keys {
		if k == nil {
			return errors.New("the list of API keys contains a null entry")
		}
		if err := k.validate(); err != nil {
			return fmt.Errorf("API key %.64q: %w", k.ID, err)
		}
		if seen[k.ID] {
			return fmt.Errorf("duplicate API key ID %q", k.ID)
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
		return &leaseclient.InvalidError{Field: "allow, deny", Reason: fmt.Sprintf("must not have more than %d rules in total", MaxRules)}
	}
	if _, err := parseHash(k.Hash); err != nil {
		return err
	}
	return k.Grant.Validate()
}

// update atomically modifies the API key file, creating it if it doesn't exist. The function do
// edits the contents. If it adds an API key, it returns the full key so that update can pass it to
// f.Show.
func (f File) update(do func(c *contents) (text string, err error)) error {
	// Resolve symlinks, so that the update replaces the real file and not the link. Other processes
	// may be reading the file by its real path.
	if path, err := filepath.EvalSymlinks(f.path); err == nil {
		f.path = path
	}
	if err := os.MkdirAll(filepath.Dir(f.path), 0o700); err != nil {
		return fmt.Errorf("create the directory for the API key file: %w", err)
	}
	lock := flock.New(f.path+".lock", flock.SetPermissions(0o600))
	if err := lock.Lock(); err != nil {
		return fmt.Errorf("lock the API key file: %w", err)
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
		return fmt.Errorf("write the API key file: %w", err)
	}
	shown := text != "" && f.Show != nil
	if shown {
		if err := f.Show(text); err != nil {
			return fmt.Errorf("cannot print the new API key, so it was not saved: %w", err)
		}
	}
	if err := atomicfile.Write(f.path, append(b, '\n')); err != nil {
		if shown {
			err = fmt.Errorf("%w; do not use the API key that was printed, because it may not have been saved", err)
		}
		return fmt.Errorf("write the API key file: %w", err)
	}
	return nil
}

// Create adds an API key to the file, generating its ID, creation time and secret. It returns the
// stored record and the full API key. The full key isn't stored, so it can't be retrieved later.
func (f File) Create(k Key, pepper []byte) (*Key, string, error) {
	if len(pepper) < MinPepperBytes {
		return nil, "", fmt.Errorf("the pepper (FENCERIDER_API_PEPPER) must be at least %d bytes long", MinPepperBytes)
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

// Rotate atomically replaces an API key with a new key that has the same principal, permissions and
// expiry. The old key remains valid for the duration overlap, so that clients can switch without
// downtime; an overlap of zero revokes it immediately. Rotate fails if the old key is revoked, has
// expired or has already been rotated.
func (f File) Rotate(id string, overlap time.Duration, now time.Time, pepper []byte) (old, created *Key, text string, err error) {
	switch {
	case len(pepper) < MinPepperBytes:
		return nil, nil, "", fmt.Errorf("the pepper (FENCERIDER_API_PEPPER) must be at least %d bytes long", MinPepperBytes)
	case overlap < 0 || overlap > MaxOverlap:
		return nil, nil, "", fmt.Errorf("the overlap for an API key rotation must be between 0 and %v", MaxOverlap)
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
			return "", fmt.Errorf("cannot rotate API key %s because it is revoked; create a new key instead", id)
		case !old.Active(now):
			return "", fmt.Errorf("cannot rotate API key %s because it has expired; create a new key instead", id)
		case old.ReplacedBy != "":
			return "", fmt.Errorf("API key %s has already been rotated; rotate its replacement, %s, instead", id, old.ReplacedBy)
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

// MaxOverlap is the longest that an API key can remain valid after it has been rotated.
const MaxOverlap = 30 * 24 * time.Hour

// Revoke immediately revokes an API key. The key's record stays in the file, so that its ID can
// still be looked up. Revoking an already revoked key is not an error.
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

// List returns all API keys in the file, including revoked and expired keys.
func (f File) List() ([]*Key, error) {
	c, _, err := f.load()
	if err != nil {
		return nil, err
	}
	return c.Keys, nil
}
