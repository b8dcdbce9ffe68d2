package apikey

import (
	"crypto/hmac"
	"crypto/rand"
	"crypto/sha256"
	"crypto/subtle"
	"encoding/base64"
	"errors"
	"fmt"
	"regexp"
	"strings"

	"golang.org/x/crypto/argon2"
)

// Prefix is the start of every API key. The "v1" in it is the version of the key format.
const Prefix = "star_sk_v1_"

// MinPepperBytes is the minimum length of the pepper, the server-side secret that is mixed into
// every API key's hash.
const MinPepperBytes = 32

// maxKeyBytes is the maximum length of an API key.
const maxKeyBytes = 512

// Parameters for argon2id. Each verification uses 19 MiB of memory and makes two passes over it.
const (
	argonMemory = 19 * 1024
	argonTime   = 2
	argonLanes  = 1
	hashBytes   = 32
	saltBytes   = 16
)

// newSecret returns a secret with 260 random bits. It never contains "_", which separates the ID
// from the secret in an API key.
func newSecret() string { return strings.ToLower(rand.Text() + rand.Text()) }

func format(id, secret string) string { return Prefix + id + "_" + secret }

// split parses an API key into its ID and its secret. It splits at the last "_", because the ID can
// contain underscores but the secret can't.
func split(text string) (id, secret string, ok bool) {
	rest, ok := strings.CutPrefix(text, Prefix)
	if !ok || len(text) > maxKeyBytes {
		return "", "", false
	}
	i := strings.LastIndexByte(rest, '_')
	if i <= 0 || i == len(rest)-1 {
		return "", "", false
	}
	return rest[:i], rest[i+1:], true
}

// parsedHash holds the decoded salt and digest of an argon2id hash.
type parsedHash struct{ salt, sum []byte }

// hashPattern matches the only hash format that is supported: argon2id with exactly the parameters
// that this package uses.
var hashPattern = regexp.MustCompile(fmt.Sprintf(`^\$argon2id\$v=19\$m=%d,t=%d,p=%d\$([A-Za-z0-9+/]{22})\$([A-Za-z0-9+/]{43})$`,
	argonMemory, argonTime, argonLanes))

// parseHash decodes an argon2id hash string from the API key file.
func parseHash(text string) (parsedHash, error) {
	m := hashPattern.FindStringSubmatch(text)
	if m == nil {
		return parsedHash{}, errors.New("the stored hash has an unsupported format or unsupported argon2id parameters")
	}
	salt, err := base64.RawStdEncoding.DecodeString(m[1])
	if err != nil {
		return parsedHash{}, errors.New("the stored hash is not valid base64")
	}
	sum, err := base64.RawStdEncoding.DecodeString(m[2])
	if err != nil {
		return parsedHash{}, errors.New("the stored hash is not valid base64")
	}
	return parsedHash{salt, sum}, nil
}

// derive returns the argon2id hash of a secret, after combining the secret with the pepper using
// HMAC-SHA256.
func derive(pepper []byte, secret string, salt []byte) []byte {
	mac := hmac.New(sha256.New, pepper)
	mac.Write([]byte(secret))
	return argon2.IDKey(mac.Sum(nil), salt, argonTime, argonMemory, argonLanes, hashBytes)
}

// newHash hashes a secret with a random salt, and returns the string to store in the API key file.
func newHash(pepper []byte, secret string) string {
	salt := make([]byte, saltBytes)
	_, _ = rand.Read(salt)
	return fmt.Sprintf("$argon2id$v=19$m=%d,t=%d,p=%d$%s$%s", argonMemory, argonTime, argonLanes,
		base64.RawStdEncoding.EncodeToString(salt), base64.RawStdEncoding.EncodeToString(derive(pepper, secret, salt)))
}

// matches reports whether secret matches the hash, using a constant-time comparison.
func (s parsedHash) matches(pepper []byte, secret string) bool {
	return subtle.ConstantTimeCompare(derive(pepper, secret, s.salt), s.sum) == 1
}
