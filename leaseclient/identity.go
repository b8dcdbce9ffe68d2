package leaseclient

import (
	"bytes"
	"crypto/sha256"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"strings"
	"unicode"
	"unicode/utf8"

	"golang.org/x/text/unicode/norm"

	"github.com/starintel/fencerider/leaseclient/unicode15"
)

// LockKeyPrefix is the prefix of every lock key. Its last segment is the version of the key
// derivation algorithm, so changing the algorithm requires a new prefix.
const LockKeyPrefix = "starintel:target-lease:v1:"

// DefaultComponent is the value used for an empty workflow name or operation class, so that an
// identity always has all seven components.
const DefaultComponent = "default"

// Identity identifies a unit of work that only one worker may perform at a time. It consists of the
// key (TargetID) and six components that scope the key. Two workers compete for the same lock if
// and only if all seven components are equal.
//
// The zero value is invalid. Functions that take an Identity expect it to be in canonical form, as
// returned by [Identity.Normalize].
type Identity struct {
	TenantID        string `json:"tenant_id"`
	ProgramID       string `json:"program_id"`
	TargetNamespace string `json:"target_namespace"`
	TargetID        string `json:"target_id"`
	ActorName       string `json:"actor_name"`
	WorkflowName    string `json:"workflow_name"`
	OperationClass  string `json:"operation_class"`
}

// component pairs one field of an [Identity] with its JSON name.
type component struct {
	name  string
	value *string
}

// components returns the seven fields of id in the order in which they are hashed to form the lock
// key.
func (id *Identity) components() [7]component {
	return [7]component{
		{"tenant_id", &id.TenantID},
		{"program_id", &id.ProgramID},
		{"target_namespace", &id.TargetNamespace},
		{"target_id", &id.TargetID},
		{"actor_name", &id.ActorName},
		{"workflow_name", &id.WorkflowName},
		{"operation_class", &id.OperationClass},
	}
}

// Normalize returns the canonical form of id. Each component is trimmed, converted to Unicode NFC,
// lowercased rune by rune and validated. An empty workflow name or operation class is replaced with
// [DefaultComponent]. On failure, the error is an [*InvalidError] for the first invalid component.
//
// Normalize is idempotent. To guarantee that, it refuses any component that a second normalization
// would change.
func (id Identity) Normalize() (Identity, error) {
	if id.WorkflowName == "" {
		id.WorkflowName = DefaultComponent
	}
	if id.OperationClass == "" {
		id.OperationClass = DefaultComponent
	}
	for _, c := range id.components() {
		v, err := normalizeComponent(*c.value)
		if err != nil {
			return Identity{}, &InvalidError{Field: c.name, Reason: err.Error()}
		}
		*c.value = v
	}
	return id, nil
}

// validate returns an error unless id is valid and already in canonical form.
func (id Identity) validate() error {
	n, err := id.Normalize()
	if err != nil {
		return err
	}
	if n != id {
		return &InvalidError{Field: "lock_identity", Reason: "must be in canonical form (trimmed, lowercase, Unicode NFC)"}
	}
	return nil
}

// maxRawComponent is the maximum length of an identity component before normalization.
// MaxIdentifierBytes is enforced only after normalization, because trimming and NFC can shorten the
// text.
const maxRawComponent = 8 * MaxIdentifierBytes

// normalizeComponent returns the canonical form of one identity component, or an error that
// explains why the component is invalid.
func normalizeComponent(s string) (string, error) {
	if len(s) > maxRawComponent {
		return "", fmt.Errorf("must not be longer than %d bytes", MaxIdentifierBytes)
	}
	if !utf8.ValidString(s) {
		return "", fmt.Errorf("must be valid UTF-8")
	}
	// Check this first, because normalization can replace such a character with one that 15.0 has.
	for _, r := range s {
		if unicode15.Lacks(r) {
			return "", fmt.Errorf("contains the character %U, which isn't in Unicode 15.0", r)
		}
	}
	s = norm.NFC.String(strings.TrimSpace(s))
	s = strings.Map(unicode.ToLower, s)
	if s == "" {
		return "", fmt.Errorf("must not be empty")
	}
	if len(s) > MaxIdentifierBytes {
		return "", fmt.Errorf("must not be longer than %d bytes", MaxIdentifierBytes)
	}
	if strings.Contains(s, "..") {
		return "", fmt.Errorf("must not contain '..'")
	}
	for i, r := range s {
		if unicode.IsLetter(r) || unicode.IsDigit(r) {
			continue
		}
		if i == 0 {
			return "", fmt.Errorf("must start with a letter or a digit")
		}
		if !strings.ContainsRune("._:-", r) {
			return "", fmt.Errorf("contains the character %q, but only letters, digits, '.', '_', ':' and '-' are allowed", r)
		}
	}
	if !norm.NFC.IsNormalString(s) {
		return "", fmt.Errorf("contains characters that are no longer in Unicode NFC form once converted to lowercase")
	}
	return s, nil
}

// Canonical returns id as the JSON array that is hashed to form the lock key. The lease store also
// saves this array with the lock's fencing token counter, so that it can detect a lock key that
// belongs to a different identity.
func (id Identity) Canonical() string {
	// Try plain concatenation first. Each job calls this method about a dozen times, and most
	// identities need no JSON escaping.
	text := `["` + id.TenantID + `","` + id.ProgramID + `","` + id.TargetNamespace + `","` + id.TargetID + `","` +
		id.ActorName + `","` + id.WorkflowName + `","` + id.OperationClass + `"]`
	const quotes = 2 * 7
	special := func(r rune) bool { return r < ' ' || r > '~' || r == '\\' }
	if strings.Count(text, `"`) == quotes && !strings.ContainsFunc(text, special) {
		return text
	}
	parts := make([]string, 0, 7)
	for _, c := range id.components() {
		parts = append(parts, *c.value)
	}
	var b bytes.Buffer
	enc := json.NewEncoder(&b)
	enc.SetEscapeHTML(false)
	if err := enc.Encode(parts); err != nil {
		// Encoding seven strings can't fail unless memory is corrupted.
		panic(fmt.Sprintf("encode identity: %v", err))
	}
	return strings.TrimSuffix(b.String(), "\n")
}

// LockKey returns the opaque name of the lock for id, which must be in canonical form. The sidecar
// includes the lock key in the stamp that it adds to a write, to record which lock the write was
// accepted under. The lease API reveals a lock key only to the holder of its lease.
func (id Identity) LockKey() string {
	sum := sha256.Sum256([]byte(id.Canonical()))
	return LockKeyPrefix + base64.RawURLEncoding.EncodeToString(sum[:])
}

// ParseCanonical parses the output of [Identity.Canonical]. It returns an error for any text that
// isn't exactly in canonical form.
func ParseCanonical(s string) (Identity, error) {
	var parts []string
	if err := json.Unmarshal([]byte(s), &parts); err != nil {
		return Identity{}, fmt.Errorf("parse canonical identity: %w", err)
	}
	if len(parts) != 7 {
		return Identity{}, fmt.Errorf("parse canonical identity: %d components instead of 7", len(parts))
	}
	var id Identity
	for i, c := range id.components() {
		*c.value = parts[i]
	}
	n, err := id.Normalize()
	if err != nil {
		return Identity{}, fmt.Errorf("parse canonical identity: %w", err)
	}
	if n != id || n.Canonical() != s {
		return Identity{}, fmt.Errorf("parse canonical identity: not in canonical form")
	}
	return id, nil
}

// ParseLockKey returns the SHA-256 digest that a lock key contains. It returns an error if key is
// malformed or doesn't start with [LockKeyPrefix].
func ParseLockKey(key string) ([sha256.Size]byte, error) {
	var digest [sha256.Size]byte
	enc, ok := strings.CutPrefix(key, LockKeyPrefix)
	if !ok {
		return digest, fmt.Errorf("lock key must start with %s", LockKeyPrefix)
	}
	b, err := base64.RawURLEncoding.Strict().DecodeString(enc)
	if err != nil || len(b) != len(digest) {
		return digest, fmt.Errorf("lock key must end with a base64url-encoded digest of %d bytes", len(digest))
	}
	return [sha256.Size]byte(b), nil
}
