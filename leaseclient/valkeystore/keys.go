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

// MaxShards bounds the shards of a namespace, because a lease id has three
// hexadecimal digits for its shard.
const MaxShards = 4096

// namespacePattern matches valid namespaces, which must be safe inside a hash
// tag.
var namespacePattern = regexp.MustCompile(`^[a-z0-9][a-z0-9._-]{0,63}$`)

// keyspace names the keys of one namespace.
type keyspace struct {
	namespace string
}

// newKeyspace validates a namespace.
func newKeyspace(namespace string) (keyspace, error) {
	if !namespacePattern.MatchString(namespace) {
		return keyspace{}, &leaseclient.InvalidError{
			Field:  "namespace",
			Reason: "must start with a lower-case letter or a digit and hold at most 64 of a-z, 0-9, '.', '_' and '-'",
		}
	}
	return keyspace{namespace: namespace}, nil
}

// marker returns the key of a shard's marker. It is the only key that a script
// declares, and all others are derived from it.
func (k keyspace) marker(shard int) string {
	return "{" + k.namespace + ":s" + strconv.Itoa(shard) + "}:marker"
}

// indexes returns the keys that list a lease by its owner, its target and its program. The fast path takes them from the
// client, because hashing is slow in a script. They equal those of indexes in scripts/lib/history.lua.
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

// sidecar returns the channel of one caller of [Store.WatchAs].
func (k keyspace) sidecar(instance string) string { return "{" + k.namespace + "}:sidecar:" + instance }

// sidecars returns a channel without messages, by which scripts count the callers of [Store.WatchAs].
func (k keyspace) sidecars() string { return "{" + k.namespace + "}:sidecars" }

// shardOf returns the shard of a lock.
func shardOf(digest [sha256.Size]byte, shards int) int {
	return int(binary.BigEndian.Uint64(digest[:8]) % uint64(shards))
}

// digestText is the form of a digest inside key names.
func digestText(lockKey string) string { return strings.TrimPrefix(lockKey, leaseclient.LockKeyPrefix) }

// requestName returns the name under which a request's first result is stored:
// a hash of the operation, the lock, the owner and the request id.
func requestName(op, digest, principal, requestID string) string {
	sum := sha256.Sum256([]byte(op + "\x00" + digest + "\x00" + principal + "\x00" + requestID))
	return base64.RawURLEncoding.EncodeToString(sum[:])
}
