package valkeystore

import (
	"crypto/sha1"
	"crypto/sha256"
	"encoding/base64"
	"encoding/binary"
	"encoding/hex"
	"regexp"
	"strconv"
	"strings"

	"github.com/starintel/fencerider/leaseclient"
)

// MaxShards is the maximum number of shards in a namespace. A lease ID encodes its shard in three
// hexadecimal digits.
const MaxShards = 4096

// namespacePattern matches valid namespace names. It allows only characters that are safe inside a
// Valkey Cluster hash tag.
var namespacePattern = regexp.MustCompile(`^[a-z0-9][a-z0-9._-]{0,63}$`)

// keyspace builds the names of the Valkey keys and channels of one namespace.
type keyspace struct {
	namespace string
}

// newKeyspace returns the keyspace for namespace, or an error if the name is invalid.
func newKeyspace(namespace string) (keyspace, error) {
	if !namespacePattern.MatchString(namespace) {
		return keyspace{}, &leaseclient.InvalidError{
			Field:  "namespace",
			Reason: "must be 1 to 64 characters from a-z, 0-9, '.', '_' and '-', and start with a letter or digit",
		}
	}
	return keyspace{namespace: namespace}, nil
}

// marker returns the Valkey key of a shard's marker, the hash that holds the shard's metadata. This
// is the only Valkey key that is passed to scripts in KEYS. Scripts derive all other names from it.
func (k keyspace) marker(shard int) string {
	return "{" + k.namespace + ":s" + strconv.Itoa(shard) + "}:marker"
}

// indexes returns the names of the three sorted sets that index a lease by owner, by key and by
// program. The client computes them for the scripts' fast path, because hashing is slow in Lua. The
// names must match those from the indexes function in scripts/lib/history.lua.
func (k keyspace) indexes(shard int, id leaseclient.Identity, principal string) []string {
	prefix := strings.TrimSuffix(k.marker(shard), "marker") + "ix:"
	index := func(kind string, parts ...string) string {
		text := append(make([]byte, 0, 256), kind...)
		for _, part := range parts {
			text = strconv.AppendInt(append(text, ' '), int64(len(part)), 10)
			text = append(append(text, ':'), part...)
		}
		sum := sha1.Sum(text)
		return prefix + hex.EncodeToString(sum[:])
	}
	return []string{
		index("owner", id.TenantID, id.ProgramID, principal),
		index("target", id.TenantID, id.ProgramID, id.TargetNamespace, id.TargetID),
		index("program", id.TenantID, id.ProgramID),
	}
}

// notices returns the channel on which all shards publish releases and
// revocations.
func (k keyspace) notices() string { return "{" + k.namespace + "}:notices" }

// sidecar returns the pub/sub channel for notices addressed to one sidecar; see [Store.WatchAs].
func (k keyspace) sidecar(instance string) string { return "{" + k.namespace + "}:sidecar:" + instance }

// sidecars returns a channel that every caller of [Store.WatchAs] subscribes to. Nothing is
// published on it: scripts only use it to count those subscribers.
func (k keyspace) sidecars() string { return "{" + k.namespace + "}:sidecars" }

// shardOf returns the shard of a lock.
func shardOf(digest [sha256.Size]byte, shards int) int {
	return int(binary.BigEndian.Uint64(digest[:8]) % uint64(shards))
}

// digestText returns the digest part of a lock key, which is used in the names of the lock's Valkey
// keys.
func digestText(lockKey string) string { return strings.TrimPrefix(lockKey, leaseclient.LockKeyPrefix) }

// requestName returns the idempotency key under which a request's result is stored. It is a hash of
// the operation, the lock, the owner and the request ID.
func requestName(op, digest, principal, requestID string) string {
	sum := sha256.Sum256([]byte(op + "\x00" + digest + "\x00" + principal + "\x00" + requestID))
	return base64.RawURLEncoding.EncodeToString(sum[:])
}
