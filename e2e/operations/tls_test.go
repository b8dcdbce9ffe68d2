package operations

import (
	"crypto/tls"
	"io"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"os"
	"strings"
	"testing"

	"github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

// startTLSProxy listens with TLS and passes the plain bytes on to an address. Clients must have a
// certificate of the authority.
func startTLSProxy(t testing.TB, a *leasetest.Authority, to string) string {
	t.Helper()
	return leasetest.NewTLSLink(t, to, &tls.Config{
		Certificates: []tls.Certificate{a.Issue("broker").Pair}, ClientAuth: tls.RequireAndVerifyClientCert, ClientCAs: a.Pool, MinVersion: tls.VersionTLS12,
	}).Addr()
}

func TestBothLegsOverTLS(t *testing.T) {
	t.Parallel()
	w := harness.NewWorld(t)
	ca, stranger := leasetest.NewAuthority(t), leasetest.NewAuthority(t)
	up := *w.AMQP
	up.Scheme, up.Host = "amqps", startTLSProxy(t, ca, w.AMQP.Host)
	shown, front := ca.Issue("sidecar-at-broker"), ca.Issue("sidecar")
	env := []string{
		"FENCERIDER_AMQP_URL=" + up.String(), "FENCERIDER_AMQP_CA_FILE=" + ca.File, "FENCERIDER_AMQP_CERT_FILE=" + shown.CertFile, "FENCERIDER_AMQP_KEY_FILE=" + shown.KeyFile,
		"FENCERIDER_AMQP_LISTEN_CERT_FILE=" + front.CertFile, "FENCERIDER_AMQP_LISTEN_KEY_FILE=" + front.KeyFile,
		"FENCERIDER_COUCH_LISTEN_CERT_FILE=" + front.CertFile, "FENCERIDER_COUCH_LISTEN_KEY_FILE=" + front.KeyFile,
	}
	s := w.StartWithLease("guarded", "target", env...)
	conn, err := s.DialTLS(ca.Pool)
	require.NoError(t, err)
	defer conn.Close()
	w.WorkerOn(conn).MustPublish("over TLS")
	if ms := w.DrainQueue(); assert.Len(t, ms, 1, harness.Bodies(ms)) {
		assert.Equal(t, "over TLS", string(ms[0].Body), harness.Bodies(ms))
		assert.Equal(t, int64(1), harness.Token(ms[0]), harness.Bodies(ms))
	}
	cl := &http.Client{Transport: &http.Transport{TLSClientConfig: &tls.Config{RootCAs: ca.Pool, MinVersion: tls.VersionTLS12}, DisableKeepAlives: true}}
	r, err := http.NewRequest(http.MethodPut, "https://"+s.Couch+"/"+w.DB+"/doc", strings.NewReader(`{"x":1}`))
	require.NoError(t, err)
	w.SetCredentials(r)
	res, err := cl.Do(r)
	require.NoError(t, err)
	_ = res.Body.Close()
	assert.Equal(t, http.StatusCreated, res.StatusCode)
	assert.Equal(t, int64(1), harness.StampToken(w.Direct(http.MethodGet, "/doc", "", http.StatusOK)))
	// A client without the sidecar's authority cannot connect, nor can a client without TLS.
	if c, err := s.DialTLS(stranger.Pool); err == nil {
		_ = c.Close()
		t.Error("a certificate of a stranger was taken")
	}
	clear := *w.AMQP
	clear.Host = s.AMQP
	if c, err := amqp091.Dial(clear.String()); err == nil {
		_ = c.Close()
		t.Error("a connection in the clear was taken")
	}

	// The sidecar is not ready when it does not trust the broker's certificate, or the broker
	// refuses the sidecar's. /readyz says why.
	strange := stranger.Issue("stranger")
	for name, tc := range map[string]struct {
		more []string
		want string
	}{
		"unknown authority":      {[]string{"FENCERIDER_AMQP_CA_FILE=" + stranger.File}, "signed by an authority that is not trusted"},
		"strange certificate":    {[]string{"FENCERIDER_AMQP_CERT_FILE=" + strange.CertFile, "FENCERIDER_AMQP_KEY_FILE=" + strange.KeyFile}, "does not accept the sidecar's certificate"},
		"no certificate to show": {[]string{"FENCERIDER_AMQP_CERT_FILE=", "FENCERIDER_AMQP_KEY_FILE="}, "does not accept the sidecar's certificate"},
	} {
		t.Run(name, func(t *testing.T) {
			env := append(env[:len(env):len(env)], tc.more...)
			b := w.Start("guarded", env...)
			leasetest.Eventually(t, "readiness says what is wrong with the certificate", func() bool {
				r, err := http.Get("http://" + b.Admin + "/readyz")
				if err != nil {
					return false
				}
				defer r.Body.Close()
				text, err := io.ReadAll(r.Body)
				return err == nil && r.StatusCode == http.StatusServiceUnavailable && strings.Contains(string(text), tc.want)
			})
			if c, err := b.DialTLS(ca.Pool); err == nil {
				_ = c.Close()
				t.Error("it reached the broker")
			}
			b.Stop()
			by, _ := harness.Doctor(w, env)
			harness.AssertFinding(t, by, "rabbitmq: reach", "failed", tc.want, "_CA_FILE")
		})
	}
	require.NoError(t, os.Chmod(front.KeyFile, 0o644))
	if c, text := harness.ExitCode(w.Command(append(env, "FENCERIDER_SOCKET_DIR="+t.TempDir()), "run")); c != 2 || !strings.Contains(text, "private key") {
		t.Errorf("a key that others can read: %d %s", c, text)
	}
}

// TestEveryCouchDBClientUsesConfiguredNodesAndCAs uses a CouchDB with a private authority, whose
// URL names a host that does not answer. Documents, the registry, the audit, the guard and all
// commands must use the nodes and the authority of the settings. So must the checks of the broker.
func TestEveryCouchDBClientUsesConfiguredNodesAndCAs(t *testing.T) {
	t.Parallel()
	w := harness.NewWorld(t)
	ca := leasetest.NewAuthority(t)
	to := *w.Couch
	to.User = nil
	front := httptest.NewUnstartedServer(httputil.NewSingleHostReverseProxy(&to))
	front.TLS = &tls.Config{Certificates: []tls.Certificate{ca.Issue("couchdb").Pair}, MinVersion: tls.VersionTLS12}
	front.StartTLS()
	t.Cleanup(front.Close)
	up := *w.Couch
	up.Scheme, up.Host = "https", "127.0.0.1:1" // nobody listens there
	broker := *w.AMQP
	broker.Host = up.Host
	events := w.DB + "-audit"
	w.Settings = append(w.Settings, "FENCERIDER_COUCHDB_URL="+up.String(), "FENCERIDER_COUCHDB_HOSTS="+front.Listener.Addr().String(),
		"FENCERIDER_COUCHDB_CA_FILE="+ca.File, "FENCERIDER_AUDIT_DATABASE="+events,
		"FENCERIDER_AMQP_URL="+broker.String(), "FENCERIDER_AMQP_HOSTS="+w.AMQP.Host)
	t.Cleanup(func() { _, _ = w.Do(to.String(), http.MethodDelete, "-audit", "") })
	s := w.StartWithLease("guarded", "target")
	s.MustPut("doc", `{}`)
	s.Stop()
	for _, args := range [][]string{
		{"audit", "search", "--code", "lease_acquired", "--target", "target"}, {"guard", "install", w.DB}, {"guard", "status", w.DB},
		{"recover", "--dry-run", "--from-documents", w.DB},
	} {
		n, out := harness.ExitCode(w.Command(nil, args...))
		assert.Zero(t, n, "%v: %s", args, out)
	}
	by, _ := harness.Doctor(w, []string{"FENCERIDER_AUDIT_FILE="}, "--database", w.DB)
	harness.AssertFinding(t, by, "registry", "ok", "", "")
	harness.AssertFinding(t, by, "couchdb: reach", "ok", "version", "")
	harness.AssertFinding(t, by, "couchdb: database "+w.DB+": guard", "ok", "installed", "")
	harness.AssertFinding(t, by, "rabbitmq: login", "ok", "RabbitMQ", "")
}
