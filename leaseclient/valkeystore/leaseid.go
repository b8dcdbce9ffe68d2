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

// leaseIDPattern matches the lease IDs that this store issues. Every released version uses this
// same pattern to recognize them.
var leaseIDPattern = regexp.MustCompile(`^lease_([0-9a-f]{3})_([a-z0-9]{1,64})$`)

// idEncoding encodes a lock's digest using only characters that are allowed in a lease ID.
var idEncoding = base32.NewEncoding("abcdefghijklmnopqrstuvwxyz234567").WithPadding(base32.NoPadding)

// idRandom is the number of random characters in a lease ID, which is all the room that
// leaseIDPattern leaves next to the lock's digest. These 60 random bits distinguish different
// leases on the same lock.
const idRandom = 12

// newLeaseID generates a lease ID from the shard number, random characters and the lock's digest.
// The acquire script refuses the ID if it is already in use.
func newLeaseID(shard int, lockKey string) string {
	// The lock key comes from a validated identity, so decoding can't fail.
	digest, _ := base64.RawURLEncoding.DecodeString(digestText(lockKey))
	return fmt.Sprintf("lease_%03x_%s%s", shard, strings.ToLower(rand.Text()[:idRandom]), idEncoding.EncodeToString(digest))
}

// shardOfLease extracts the shard number from a lease ID. It returns false if the ID isn't in this
// store's format.
func shardOfLease(id string) (int, bool) {
	m := leaseIDPattern.FindStringSubmatch(id)
	if m == nil {
		return 0, false
	}
	n, err := strconv.ParseInt(m[1], 16, 32)
	return int(n), err == nil
}

// lockOfLease extracts the lock key from a lease ID. It returns "" for IDs issued by StarIntel or
// by versions up to v0.3.0, which don't contain the lock key.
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
