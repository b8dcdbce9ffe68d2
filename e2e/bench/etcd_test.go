package bench

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os/exec"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

var errEtcdLockHeld = errors.New("the lock is held in etcd")

// etcd is one node with its default durability, and a client of its gRPC API. The JSON gateway would slow it down.
type etcd struct {
	url    string
	client *http.Client
	leases atomic.Uint64
}

func startEtcd(b *testing.B) *etcd {
	b.Helper()
	leasetest.RequireTool(b, "etcd", "--version")
	transport := &http.Transport{Protocols: new(http.Protocols)}
	transport.Protocols.SetUnencryptedHTTP2(true)
	e := &etcd{url: "http://" + harness.FreeAddr(b), client: &http.Client{Transport: transport, Timeout: time.Minute}}
	peers := "http://" + harness.FreeAddr(b)
	cmd := exec.Command("etcd", "--data-dir", b.TempDir(), "--listen-client-urls", e.url, "--advertise-client-urls", e.url,
		"--listen-peer-urls", peers, "--initial-advertise-peer-urls", peers, "--initial-cluster", "default="+peers)
	require.NoError(b, cmd.Start())
	b.Cleanup(func() {
		_ = cmd.Process.Kill()
		_ = cmd.Wait()
	})

	leasetest.Eventually(b, "etcd refuses the second holder of a lock", func() bool {
		_, err := e.acquire("first")
		return errors.Is(err, errEtcdLockHeld)
	})
	return e
}

// protoNumber and protoBytes encode one field of a protocol buffer.
func protoNumber(field byte, n uint64) []byte { return binary.AppendUvarint([]byte{field << 3}, n) }

func protoBytes(field byte, parts ...[]byte) []byte {
	body := slices.Concat(parts...)
	return append(binary.AppendUvarint([]byte{field<<3 | 2}, uint64(len(body))), body...)
}

// call sends one message, and returns the fields of the response that follow its header.
func (e *etcd) call(method string, fields ...[]byte) ([]byte, error) {
	message := slices.Concat(fields...)
	frame := append(binary.BigEndian.AppendUint32([]byte{0}, uint32(len(message))), message...)
	res, err := e.client.Post(e.url+"/etcdserverpb."+method, "application/grpc", bytes.NewReader(frame))
	if err != nil {
		return nil, err
	}
	defer res.Body.Close()
	body, err := io.ReadAll(res.Body)
	if err != nil || res.Trailer.Get("Grpc-Status") != "0" {
		return nil, errors.Join(fmt.Errorf("%s: %v %v", method, res.Header, res.Trailer), err)
	}
	const headerLengthAt = 6
	return body[headerLengthAt+1+int(body[headerLengthAt]):], nil
}

// acquire grants a lease of 30 s, and creates the lock's key under it unless the key exists.
func (e *etcd) acquire(name string) (lease uint64, err error) {
	lease = e.leases.Add(1)
	if _, err := e.call("Lease/LeaseGrant", protoNumber(1, 30), protoNumber(2, lease)); err != nil {
		return 0, err
	}
	neverCreated := protoBytes(1, protoNumber(2, 1), protoBytes(3, []byte(name)), protoNumber(5, 0))
	put := protoBytes(2, protoBytes(2, protoBytes(1, []byte(name)), protoNumber(3, lease)))
	result, err := e.call("KV/Txn", neverCreated, put)
	if succeeded := protoNumber(2, 1); err == nil && !bytes.HasPrefix(result, succeeded) {
		err = errEtcdLockHeld
	}
	return lease, err
}

// pair acquires and releases a lock.
func (e *etcd) pair(name string) error {
	lease, err := e.acquire(name)
	if err == nil {
		_, err = e.call("Lease/LeaseRevoke", protoNumber(1, lease))
	}
	return err
}

// etcdSession takes mutexes as etcd's Go client does. A session has one lease. Each candidate creates a key of that lease
// below the mutex's prefix, and the oldest key holds the mutex.
type etcdSession struct {
	*etcd
	lease uint64
}

// etcdMutexes starts etcd, for the mutexes of its sessions.
func etcdMutexes(b *testing.B) lockService {
	b.Helper()
	e := startEtcd(b)
	return lockService{"etcd", func() lockSession {
		const seconds = 3600 // longer than a benchmark, so a session needs no keep-alive
		s := etcdSession{e, e.leases.Add(1)}
		_, err := e.call("Lease/LeaseGrant", protoNumber(1, seconds), protoNumber(2, s.lease))
		require.NoError(b, err)
		return s
	}}
}

func (s etcdSession) key(name string) []byte { return fmt.Appendf(nil, "%s/%x/", name, s.lease) }

func (s etcdSession) lock(name string) error {
	const ascending, byCreation = 1, 2
	key := s.key(name)
	neverCreated := protoBytes(1, protoNumber(2, 1), protoBytes(3, key), protoNumber(5, 0))
	put := protoBytes(2, protoBytes(2, protoBytes(1, key), protoNumber(3, s.lease)))
	prefix, afterPrefix := protoBytes(1, []byte(name+"/")), protoBytes(2, []byte(name+"0"))
	oldest := protoBytes(2, protoBytes(1, prefix, afterPrefix, protoNumber(3, 1), protoNumber(5, ascending), protoNumber(6, byCreation)))
	result, err := s.call("KV/Txn", neverCreated, put, oldest)
	if err == nil && !bytes.Contains(result, key) {
		return errors.Join(errEtcdLockHeld, s.unlock(name))
	}
	return err
}

func (s etcdSession) unlock(name string) error {
	_, err := s.call("KV/DeleteRange", protoBytes(1, s.key(name)))
	return err
}
