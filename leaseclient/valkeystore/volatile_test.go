package valkeystore

import (
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

func TestVolatileServerIsRefusedWithReasonAndRemedy(t *testing.T) {
	t.Parallel()
	n := startServer(t)
	s := openStore(t, n.url())
	initStore(t, s, 4)
	held := (&fixture{Store: s}).acquire(t, testIdentity("held"), "one").Lease
	dev := openStore(t, n.url(), func(o *Options) { o.Namespace, o.AllowVolatile = s.opts.Namespace, true })
	type setting struct{ name, bad, good string }
	settings := []setting{{"appendonly", "no", "yes"}}
	for _, policy := range []string{"allkeys-lru", "allkeys-lfu", "allkeys-random", "volatile-lru", "volatile-lfu", "volatile-random", "volatile-ttl"} {
		settings = append(settings, setting{"maxmemory-policy", policy, "noeviction"})
	}
	for _, set := range settings {
		n.do(t, "CONFIG", "SET", set.name, set.bad)
		// A store that has not looked yet, and one that looks again.
		fresh := openStore(t, n.url(), func(o *Options) { o.Namespace = s.opts.Namespace })
		_, acquire := fresh.Acquire(t.Context(), acquireRequest(testIdentity("a"), "one"))
		_, renew := fresh.Renew(t.Context(), renewRequest(held))
		_, init := fresh.Init(t.Context(), InitOptions{Shards: 4})
		for op, err := range map[string]error{"ready": s.Ready(t.Context()), "acquire": acquire, "renew": renew, "init": init} {
			if leaseclient.CodeOf(err) != leaseclient.CodeUnavailable || !errors.Is(err, ErrVolatile) {
				t.Errorf("%s %s: %s is not refused for a volatile server: %v", set.name, set.bad, op, err)
				continue
			}
			for _, part := range []string{set.name, set.good, "AllowVolatile", "FENCERIDER_ALLOW_VOLATILE_STORE"} {
				if !strings.Contains(privateText(err), part) {
					t.Errorf("%s %s: %s: %q does not name %s", set.name, set.bad, op, privateText(err), part)
				}
			}
		}
		_, err := dev.Renew(t.Context(), renewRequest(held))
		assert.NoError(t, err, "%s %s: allowed, and yet", set.name, set.bad)
		n.do(t, "CONFIG", "SET", set.name, set.good)
		leasetest.Eventually(t, "it is accepted again", func() error { return s.Ready(t.Context()) })
	}
	_, err := s.Acquire(t.Context(), acquireRequest(testIdentity("a"), "one"))
	assert.NoError(t, err, "after all was mended")
}

func TestReplicaIsRefused(t *testing.T) {
	t.Parallel()
	primary := startServer(t, replication...)
	s := openStore(t, primary.url())
	initStore(t, s, 4)
	replica := startReplica(t, primary)
	other := openStore(t, replica.url(), func(o *Options) { o.Namespace = s.opts.Namespace })
	_, err := other.Acquire(t.Context(), acquireRequest(testIdentity("a"), "one"))
	if assert.Equal(t, leaseclient.CodeUnavailable, leaseclient.CodeOf(err), "%v", err) {
		assert.Contains(t, privateText(err), "must connect to the primary", "%v", err)
	}
	// One that becomes a replica while it is used.
	primary.do(t, "REPLICAOF", "127.0.0.1", replica.port)
	_, err = s.Acquire(t.Context(), acquireRequest(testIdentity("a"), "one"))
	wantCode(t, err, leaseclient.CodeUnavailable)
}

func TestServerThatNeverSyncsConfirmsNoAcquisition(t *testing.T) {
	t.Parallel()
	n := startServer(t)
	s := openStore(t, n.url(), func(o *Options) { o.CallTimeout = time.Second })
	initStore(t, s, 4)
	n.do(t, "CONFIG", "SET", "appendfsync", "no")
	_, err := s.Acquire(t.Context(), acquireRequest(testIdentity("a"), "one"))
	if assert.Equal(t, leaseclient.CodeOutcomeUnknown, leaseclient.CodeOf(err), "%v", err) {
		assert.Contains(t, privateText(err), "appendfsync is not set to no", "%v", err)
	}
	// The log is turned off behind the back of a store that has looked.
	n.do(t, "CONFIG", "SET", "appendfsync", "always", "appendonly", "no")
	_, err = s.Acquire(t.Context(), acquireRequest(testIdentity("b"), "one"))
	wantCode(t, err, leaseclient.CodeOutcomeUnknown)
}

func TestClusterIsRefusedForOneNodeAndWithoutAny(t *testing.T) {
	t.Parallel()
	n, url := startCluster(t)
	s := openStore(t, url)
	initStore(t, s, 4)
	n.do(t, "CONFIG", "SET", "maxmemory-policy", "allkeys-lru")
	if err := s.Ready(t.Context()); leaseclient.CodeOf(err) != leaseclient.CodeUnavailable || !errors.Is(err, ErrVolatile) || !strings.Contains(privateText(err), n.addr()) {
		t.Errorf("a node that may evict: %v (%s)", err, privateText(err))
	}
	n.do(t, "CONFIG", "SET", "maxmemory-policy", "noeviction")
	assert.NoError(t, s.Ready(t.Context()))
	n.kill()
	err := s.Ready(t.Context())
	wantCode(t, err, leaseclient.CodeUnavailable)
	if errors.Is(err, ErrVolatile) {
		t.Errorf("nobody has said so: %v", err)
	}
}

// TestServerWithFailedAOFWriteIsRefused changes what the server says, since its disk
// cannot be filled.
func TestServerWithFailedAOFWriteIsRefused(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	link, through := throughForger(t)
	link.set(func(to replyKind, v []string) []byte {
		if to.command != "INFO" {
			return nil
		}
		text := strings.Replace(v[0], "aof_last_write_status:ok", "aof_last_write_status:err", 1)
		return fmt.Appendf(nil, "=%d\r\n%s\r\n", len(text), text)
	})
	_, err := f.newSecondStore(t, through).Acquire(t.Context(), acquireRequest(testIdentity("a"), "one"))
	if assert.Equal(t, leaseclient.CodeUnavailable, leaseclient.CodeOf(err)) && assert.ErrorIs(t, err, ErrVolatile) {
		assert.Contains(t, privateText(err), "aof_last_write_status")
	}
	if n := f.counter(t, testIdentity("a")); n != 0 {
		t.Errorf("the counter is %d", n)
	}
}
