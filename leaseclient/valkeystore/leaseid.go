package valkeystore

import (
	"crypto/rand"
	"crypto/sha256"
	"encoding/base32"
	"encoding/base64"
	"fmt"
	"regexp"
	"strconv"
	"strings"

	"github.com/starintel/fencerider/leaseclient"
)

// leaseIDPattern is the form in which every release recognizes a lease id of this store.
var leaseIDPattern = regexp.MustCompile(`^lease_([0-9a-f]{3})_([a-z0-9]{1,64})$`)

// idEncoding writes the digest of a lock with the characters of a lease id.
var idEncoding = base32.NewEncoding("abcdefghijklmnopqrstuvwxyz234567").WithPadding(base32.NoPadding)

// idRandom is the number of random characters that the pattern leaves beside the digest. Their 60 bits
// tell the leases of one lock apart.
const idRandom = 12

// newLeaseID proposes a lease id: the shard, random characters, and the digest of the lock. The store
// refuses an id that exists.
func newLeaseID(shard int, lockKey string) string {
	digest, _ := base64.RawURLEncoding.DecodeString(digestText(lockKey)) // the key is that of a valid identity
	return fmt.Sprintf("lease_%03x_%s%s", shard, strings.ToLower(rand.Text()[:idRandom]), idEncoding.EncodeToString(digest))
}

// shardOfLease reads the shard out of a lease id.
func shardOfLease(id string) (int, bool) {
	m := leaseIDPattern.FindStringSubmatch(id)
	if m == nil {
		return 0, false
	}
	n, err := strconv.ParseInt(m[1], 16, 32)
	return int(n), err == nil
}

// lockOfLease reads the lock key out of a lease id. The key is empty for an id of StarIntel, or of v0.3.0 and earlier.
func lockOfLease(id string) string {
	m := leaseIDPattern.FindStringSubmatch(id)
	if m == nil || len(m[2]) != idRandom+idEncoding.EncodedLen(sha256.Size) {
		return ""
	}
	digest, err := idEncoding.DecodeString(m[2][idRandom:])
	if err != nil {
		return ""
	}
	return leaseclient.LockKeyPrefix + base64.RawURLEncoding.EncodeToString(digest)
}
