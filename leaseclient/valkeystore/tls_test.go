package valkeystore

import (
	"bytes"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/valkey-io/valkey-go"

	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

// issue has an authority sign a certificate for an IP address or a name, valid
// until a time.
func issue(ca *leasetest.Authority, host string, until time.Time) leasetest.Certificate {
	return ca.Issue(host, func(c *x509.Certificate) {
		c.NotBefore, c.NotAfter = until.Add(-48*time.Hour), until
		if c.IPAddresses = nil; net.ParseIP(host) != nil {
			c.IPAddresses = []net.IP{net.ParseIP(host)}
		} else {
			c.DNSNames = []string{host}
		}
	})
}

// password is that of the least-privilege user.
const password = "correct-horse-battery"

// shippedACL returns the user that deploy/valkey ships, with the test's password.
func shippedACL(t *testing.T) string {
	t.Helper()
	b, err := os.ReadFile("../../deploy/valkey/users.acl")
	require.NoError(t, err)
	for line := range strings.Lines(string(b)) {
		if strings.HasPrefix(line, "user fencerider ") {
			return strings.TrimSpace(strings.ReplaceAll(line, "@PASSWORD_SHA256@", fmt.Sprintf("%x", sha256.Sum256([]byte(password)))))
		}
	}
	t.Fatal("users.acl has no user fencerider")
	return ""
}

// shippedUser is that user as arguments of a server.
func shippedUser(t *testing.T) []string {
	t.Helper()
	return append([]string{"--user"}, strings.Fields(shippedACL(t))[1:]...)
}

// asShipped makes a store that user.
func asShipped(o *Options) { o.Username, o.Password = "fencerider", password }

// tlsServer starts a server that speaks TLS to clients, with the shipped rights,
// and in plain text to the test, as an administrator.
func tlsServer(t *testing.T, ca *leasetest.Authority, shown leasetest.Certificate, args ...string) (n *server, tlsPort string) {
	t.Helper()
	dir := t.TempDir()
	acl := filepath.Join(dir, "users.acl")
	require.NoError(t, os.WriteFile(acl, []byte("user default on nopass ~* &* +@all\n"+shippedACL(t)+"\n"), 0o600))
	tlsPort = freePort(t)
	return startServer(t, append([]string{
		"--tls-port", tlsPort, "--tls-cert-file", shown.CertFile, "--tls-key-file", shown.KeyFile, "--tls-ca-cert-file", ca.File, "--aclfile", acl,
		"--tls-auth-clients", "no",
	}, args...)...), tlsPort
}

// onlyTLS fails when a connection did not begin with a handshake, or when
// anything of the protocol or of the store went over it in the clear.
func onlyTLS(t *testing.T, sent [][]byte) {
	t.Helper()
	if len(sent) == 0 {
		t.Error("nothing was sent at all")
	}
	for _, b := range sent {
		if b[0] != 0x16 || b[1] != 0x03 {
			t.Errorf("a connection begins with %q", b[:min(20, len(b))])
		}
		for _, clear := range []string{"HELLO", "AUTH", "EVAL", password, "fencerider", "marker"} {
			if bytes.Contains(b, []byte(clear)) {
				t.Errorf("%q went over the line in the clear", clear)
			}
		}
	}
}

func TestTLSServesEveryOperationToTheShippedUserAndNothingGoesInTheClear(t *testing.T) {
	t.Parallel()
	ca := leasetest.NewAuthority(t)
	_, port := tlsServer(t, ca, issue(ca, "127.0.0.1", time.Now().Add(time.Hour)))
	r := leasetest.NewLink(t, net.JoinHostPort("127.0.0.1", port))
	sent := r.Record()
	s := openStore(t, "valkeys://"+r.Addr(), func(o *Options) {
		o.Username, o.Password, o.TLS = "fencerider", password, &tls.Config{RootCAs: ca.Pool, MinVersion: tls.VersionTLS12}
	})
	initStore(t, s, 4)
	everyOperation(t, s, testIdentity("a"), 4)
	f := &fixture{Store: s}
	notices := watch(t, s)
	l := f.acquire(t, testIdentity("b"), "one").Lease
	f.release(t, l)
	if n := next(t, notices); n.LeaseID != l.LeaseID {
		t.Errorf("notice %+v", n)
	}
	onlyTLS(t, sent())
}

func TestTLSRefusesAnUnverifiedServer(t *testing.T) {
	t.Parallel()
	ca, stranger := leasetest.NewAuthority(t), leasetest.NewAuthority(t)
	hour := time.Now().Add(time.Hour)
	for name, tc := range map[string]struct {
		by    *leasetest.Authority
		host  string
		until time.Time
		conf  *tls.Config
		want  string
	}{
		"another authority": {stranger, "127.0.0.1", hour, &tls.Config{RootCAs: ca.Pool}, "certificate signed by unknown authority"},
		"system roots":      {ca, "127.0.0.1", hour, nil, "certificate signed by unknown authority"},
		"expired":           {ca, "127.0.0.1", time.Now().Add(-time.Hour), &tls.Config{RootCAs: ca.Pool}, "expired"},
		"another address":   {ca, "127.0.0.2", hour, &tls.Config{RootCAs: ca.Pool}, "127.0.0.1"},
		"another name":      {ca, "store.example", hour, &tls.Config{RootCAs: ca.Pool, ServerName: "other.example"}, "other.example"},
	} {
		t.Run(name, func(t *testing.T) {
			_, port := tlsServer(t, ca, issue(tc.by, tc.host, tc.until))
			r := leasetest.NewLink(t, net.JoinHostPort("127.0.0.1", port))
			sent := r.Record()
			s := openStore(t, "valkeys://"+r.Addr(), func(o *Options) { o.Username, o.Password, o.TLS = "fencerider", password, tc.conf })
			for op, run := range map[string]func() error{
				"init":    func() error { _, err := s.Init(t.Context(), InitOptions{}); return err },
				"acquire": func() error { _, err := s.Acquire(t.Context(), acquireRequest(testIdentity("a"), "one")); return err },
				"ready":   func() error { return s.Ready(t.Context()) },
			} {
				// The way there may fail for another reason, too; it never succeeds.
				leasetest.Eventually(t, op+" tells why", func() bool {
					err := run()
					if err == nil || leaseclient.CodeOf(err) != leaseclient.CodeUnavailable {
						t.Fatalf("%s: want an unavailable store, got %v (%s)", op, err, privateText(err))
					}
					return strings.Contains(privateText(err), tc.want)
				})
			}
			onlyTLS(t, sent())
		})
	}
	t.Run("no TLS at all", func(t *testing.T) {
		n := startServer(t)
		r := leasetest.NewLink(t, n.addr())
		sent := r.Record()
		s := openStore(t, "valkeys://"+r.Addr(), func(o *Options) {
			o.Username, o.Password, o.DialTimeout = "fencerider", password, 500*time.Millisecond
		})
		wantCode(t, s.Ready(t.Context()), leaseclient.CodeUnavailable)
		onlyTLS(t, sent())
	})
	t.Run("a certificate for a plain URL", func(t *testing.T) {
		if _, err := Open(Options{URL: "valkey://127.0.0.1:1", TLS: &tls.Config{RootCAs: ca.Pool}}); err == nil {
			t.Error("it would go in plain text")
		}
	})
}

// privateText is an error's text with all that it wraps.
func privateText(err error) string {
	var b strings.Builder
	for ; err != nil; err = errors.Unwrap(err) {
		b.WriteString(err.Error() + "; ")
	}
	return b.String()
}

func TestTLSPresentsTheClientsCertificate(t *testing.T) {
	t.Parallel()
	ca := leasetest.NewAuthority(t)
	hour := time.Now().Add(time.Hour)
	_, port := tlsServer(t, ca, issue(ca, "127.0.0.1", hour), "--tls-auth-clients", "yes")
	mine, foreign := issue(ca, "client.example", hour).Pair, issue(leasetest.NewAuthority(t), "client.example", hour).Pair
	for name, tc := range map[string]struct {
		certs []tls.Certificate
		ok    bool
	}{"none": {nil, false}, "of another authority": {[]tls.Certificate{foreign}, false}, "its own": {[]tls.Certificate{mine}, true}} {
		s := openStore(t, "valkeys://127.0.0.1:"+port, func(o *Options) {
			o.Username, o.Password, o.TLS = "fencerider", password, &tls.Config{RootCAs: ca.Pool, Certificates: tc.certs}
		})
		_, err := s.Init(t.Context(), InitOptions{Shards: 4})
		assert.Equal(t, tc.ok, err == nil, "%s: %v", name, err)
		if !tc.ok {
			assert.Equal(t, leaseclient.CodeUnavailable, leaseclient.CodeOf(err), "%s: %v", name, err)
		}
	}
}

func TestTLSOfSeveralServersAsksForTheNameOfEach(t *testing.T) {
	t.Parallel()
	ca := leasetest.NewAuthority(t)
	for url, want := range map[string]string{
		"valkeys://a.example:1":                                   "a.example",
		"valkeys://a.example:1?cluster=true":                      "",
		"valkeys://a.example:1?addr=b.example:1":                  "",
		"valkeys://a.example:1?master_set=fence":                  "",
		"valkeys://a.example:1?master_set=fence&addr=b.example:1": "",
	} {
		for _, named := range []string{"", "store.example"} {
			co, err := clientOption(Options{URL: url, TLS: &tls.Config{RootCAs: ca.Pool, ServerName: named}, SentinelUsername: "u", SentinelPassword: "p"})
			require.NoError(t, err)
			if named != "" {
				want = named
			}
			if co.TLSConfig.ServerName != want {
				t.Errorf("%s, %q: asks for %q, want %q", url, named, co.TLSConfig.ServerName, want)
			}
			if co.Sentinel.TLSConfig != co.TLSConfig || co.Sentinel.Username != "u" || co.Sentinel.Password != "p" || co.Sentinel.Dialer.Timeout != co.Dialer.Timeout {
				t.Errorf("%s: the sentinels are talked to with %+v", url, co.Sentinel)
			}
		}
	}
}

// restricted is a store as the shipped user.
func restricted(t *testing.T, mod ...func(*Options)) (*Store, *server) {
	t.Helper()
	dir := t.TempDir()
	acl := filepath.Join(dir, "users.acl")
	require.NoError(t, os.WriteFile(acl, []byte("user default on nopass ~* &* +@all\n"+shippedACL(t)+"\n"), 0o600))
	n := startServer(t, "--aclfile", acl)
	return openStore(t, n.url(), append([]func(*Options){asShipped}, mod...)...), n
}

func TestShippedUserMayDoNothingElse(t *testing.T) {
	t.Parallel()
	s, n := restricted(t)
	initStore(t, s, 4)
	c, err := valkey.NewClient(valkey.ClientOption{
		InitAddress: []string{n.addr()}, Username: "fencerider", Password: password, DisableCache: true, ForceSingleClient: true,
	})
	require.NoError(t, err)
	defer c.Close()
	for _, cmd := range []string{
		"FLUSHALL", "FLUSHDB", "KEYS *", "SCAN 0", "RANDOMKEY", "CONFIG SET appendonly no", "CONFIG GET *", "CONFIG REWRITE", "SHUTDOWN NOSAVE",
		"MONITOR", "ACL LIST", "ACL SETUSER fencerider allkeys", "ACL WHOAMI", "SCRIPT FLUSH", "FUNCTION LOAD x", "REPLICAOF NO ONE", "FAILOVER",
		"CLIENT LIST", "CLIENT KILL TYPE normal", "SLOWLOG GET", "SWAPDB 0 1", "SELECT 1", "MIGRATE h 1 {fencerider:s0}:marker 0 1", "RESTORE {fencerider:s0}:x 0 x",
		"DUMP {fencerider:s0}:marker", "RENAME {fencerider:s0}:marker {fencerider:s0}:x", "SET {fencerider:s0}:x y", "GET {fencerider:s0}:x", "PERSIST {fencerider:s0}:x",
		"CLUSTER RESET", "CLUSTER SETSLOT 1 STABLE", "HGETALL other", "HGETALL {other:s0}:marker", "HSET {other:s0}:marker a b", "DEL other", "TYPE other",
		"PUBLISH {other}:notices x",
		"EVAL x 1 other", "EVAL x 1 {other:s0}:marker",
	} {
		err := c.Do(t.Context(), c.B().Arbitrary(strings.Fields(cmd)...).Build()).Error()
		if assert.Error(t, err, cmd) {
			assert.True(t, strings.HasPrefix(err.Error(), "NOPERM"), "the text has the wrong beginning: %s: %v", cmd, err)
		}
	}
	for name, cmd := range map[string]valkey.Completed{
		"another channel": c.B().Subscribe().Channel("other").Build(), "all channels": c.B().Psubscribe().Pattern("*").Build(),
	} {
		if err := c.Receive(t.Context(), cmd, func(valkey.PubSubMessage) {}); err == nil || !strings.HasPrefix(err.Error(), "NOPERM") {
			t.Errorf("subscribe to %s: %v", name, err)
		}
	}
	// Nor through a script.
	for _, call := range []string{"'FLUSHALL'", "'KEYS', '*'", "'HGETALL', 'other'", "'CONFIG', 'SET', 'appendonly', 'no'"} {
		err := c.Do(t.Context(), c.B().Arbitrary("EVAL", "return redis.call("+call+")", "1", "{fencerider:s0}:marker").Build()).Error()
		if err == nil {
			t.Errorf("a script may call %s", call)
		}
	}
	other := openStore(t, n.url(), func(o *Options) { o.Username, o.Password, o.Namespace = "fencerider", password, "other" })
	_, err = other.Init(t.Context(), InitOptions{Shards: 1})
	wantCode(t, err, leaseclient.CodeUnavailable)
	for name, o := range map[string][2]string{"a wrong password": {"fencerider", "wrong"}, "an unknown user": {"nobody", password}} {
		wrong := openStore(t, n.url(), func(opts *Options) { opts.Username, opts.Password = o[0], o[1] })
		if err := wrong.Ready(t.Context()); assert.Equal(t, leaseclient.CodeUnavailable, leaseclient.CodeOf(err), "%s: %v", name, err) {
			assert.NotContains(t, err.Error(), o[1], "%s: %v", name, err)
		}
	}
}

func TestRemovedPermissionNeverCausesAFalseGrant(t *testing.T) {
	t.Parallel()
	s, n := restricted(t, func(o *Options) { o.CallTimeout = 2 * time.Second })
	initStore(t, s, 4)
	f := &fixture{Store: s}
	rights := regexp.MustCompile(`\+([a-z|-]+)`).FindAllStringSubmatch(shippedACL(t), -1)
	if len(rights) < 30 {
		t.Fatalf("users.acl grants %v", rights)
	}
	needed := 0
	for i, right := range rights {
		id := testIdentity(fmt.Sprint("right", i))
		held := f.acquire(t, testIdentity(fmt.Sprint("held", i)), "one").Lease
		n.do(t, "ACL", "SETUSER", "fencerider", "-"+right[1])
		r := acquireRequest(id, "one")
		a, err := s.Acquire(t.Context(), r)
		_, renewErr := s.Renew(t.Context(), renewRequest(held))
		_, beginErr := s.Begin(t.Context(), beginRequest(held, commit(fmt.Sprint("c", i))))
		n.do(t, "ACL", "SETUSER", "fencerider", "+"+right[1])
		if err != nil || renewErr != nil || beginErr != nil {
			needed++
		}
		for op, err := range map[string]error{"acquire": err, "renew": renewErr, "begin": beginErr} {
			if code := leaseclient.CodeOf(err); err != nil && code != leaseclient.CodeUnavailable && code != leaseclient.CodeOutcomeUnknown {
				t.Errorf("without %s: %s: %v", right[1], op, err)
			}
		}
		// What is granted is there; a refusal that said that nothing was done has
		// done nothing.
		key := fmt.Sprintf("{%s:s%d}:lease:%s", s.opts.Namespace, shardIn(t, id), digestText(id.LockKey()))
		stored, serr := n.do(t, "HGETALL", key).AsStrMap()
		require.NoError(t, serr)
		switch {
		case err == nil && (stored["lease_id"] != a.Lease.LeaseID || stored["fencing_token"] != fmt.Sprint(a.Lease.Token)):
			t.Errorf("without %s: granted %+v, the store has %v", right[1], a.Lease, stored)
		case leaseclient.CodeOf(err) == leaseclient.CodeUnavailable && len(stored) > 0:
			t.Errorf("without %s: refused as undone, the store has %v", right[1], stored)
		}
		if renewErr == nil {
			continue
		}
		if _, err := s.Renew(t.Context(), renewRequest(held)); err != nil {
			t.Errorf("with %s again: %v", right[1], err)
		}
	}
	if needed < 10 {
		t.Errorf("only %d rights were missed", needed)
	}
	// All at once, as when the user is switched off.
	held := f.acquire(t, testIdentity("off"), "one").Lease
	n.do(t, "ACL", "SETUSER", "fencerider", "off", "-@all")
	n.do(t, "CLIENT", "KILL", "USER", "fencerider")
	leasetest.Eventually(t, "it is unavailable", func() bool {
		_, err := s.Acquire(t.Context(), acquireRequest(testIdentity("late"), "one"))
		_, renewErr := s.Renew(t.Context(), renewRequest(held))
		if err == nil || renewErr == nil {
			t.Fatal("granted to a user without rights")
		}
		return leaseclient.CodeOf(err) == leaseclient.CodeUnavailable && leaseclient.CodeOf(renewErr) == leaseclient.CodeUnavailable
	})
}

// shardIn returns the shard of an identity in a namespace of four.
func shardIn(t *testing.T, id leaseclient.Identity) int {
	t.Helper()
	d, err := leaseclient.ParseLockKey(id.LockKey())
	require.NoError(t, err)
	return shardOf(d, 4)
}
