package e2e

import (
	"crypto/tls"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"os"
	"strings"
	"sync"
	"testing"

	"github.com/rabbitmq/amqp091-go"

	"github.com/starintel/fencerider/leaseclient/leasetest"
)

// terminate listens with TLS and passes the plain bytes on to an address. Clients must have a
// certificate of the authority.
func terminate(t testing.TB, a *leasetest.Authority, to string) string {
	t.Helper()
	pair := a.Issue("broker").Pair
	ln, err := tls.Listen("tcp", "127.0.0.1:0", &tls.Config{
		Certificates: []tls.Certificate{pair}, ClientAuth: tls.RequireAndVerifyClientCert, ClientCAs: a.Pool, MinVersion: tls.VersionTLS12,
	})
	if err != nil {
		t.Fatal(err)
	}
	var group sync.WaitGroup
	group.Go(func() {
		for {
			c, err := ln.Accept()
			if err != nil {
				return
			}
			group.Go(func() {
				defer c.Close()
				up, err := net.Dial("tcp", to)
				if err != nil {
					return
				}
				defer up.Close()
				group.Go(func() {
					_, _ = io.Copy(up, c)
					_ = up.Close()
				})
				_, _ = io.Copy(c, up)
			})
		}
	})
	t.Cleanup(func() {
		_ = ln.Close()
		group.Wait()
	})
	return ln.Addr().String()
}

func TestBothLegsOverTLS(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	ca, stranger := leasetest.NewAuthority(t), leasetest.NewAuthority(t)
	up := *w.amqp
	up.Scheme, up.Host = "amqps", terminate(t, ca, w.amqp.Host)
	shown, front := ca.Issue("sidecar-at-broker"), ca.Issue("sidecar")
	env := []string{
		"FENCERIDER_AMQP_URL=" + up.String(), "FENCERIDER_AMQP_CA_FILE=" + ca.File, "FENCERIDER_AMQP_CERT_FILE=" + shown.CertFile, "FENCERIDER_AMQP_KEY_FILE=" + shown.KeyFile,
		"FENCERIDER_AMQP_LISTEN_CERT_FILE=" + front.CertFile, "FENCERIDER_AMQP_LISTEN_KEY_FILE=" + front.KeyFile,
		"FENCERIDER_COUCH_LISTEN_CERT_FILE=" + front.CertFile, "FENCERIDER_COUCH_LISTEN_KEY_FILE=" + front.KeyFile,
	}
	s := w.holding("guarded", "target", env...)
	conn, err := s.dialTLS(ca.Pool)
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	w.workerOn(conn).confirmed("over TLS")
	if ms := w.received(); len(ms) != 1 || string(ms[0].Body) != "over TLS" || token(ms[0]) != 1 {
		t.Errorf("%s", bodies(ms))
	}
	cl := &http.Client{Transport: &http.Transport{TLSClientConfig: &tls.Config{RootCAs: ca.Pool, MinVersion: tls.VersionTLS12}, DisableKeepAlives: true}}
	r, err := http.NewRequest(http.MethodPut, "https://"+s.couch+"/"+w.db+"/doc", strings.NewReader(`{"x":1}`))
	if err != nil {
		t.Fatal(err)
	}
	w.credentials(r)
	res, err := cl.Do(r)
	if err != nil {
		t.Fatal(err)
	}
	_ = res.Body.Close()
	if res.StatusCode != http.StatusCreated || stampToken(w.direct(http.MethodGet, "/doc", "", http.StatusOK)) != 1 {
		t.Errorf("%d", res.StatusCode)
	}
	// A client without the sidecar's authority cannot connect, nor can a client without TLS.
	if c, err := s.dialTLS(stranger.Pool); err == nil {
		_ = c.Close()
		t.Error("a certificate of a stranger was taken")
	}
	clear := *w.amqp
	clear.Host = s.amqp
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
			b := w.start("guarded", env...)
			eventually(t, "readiness says what is wrong with the certificate", func() bool {
				r, err := http.Get("http://" + b.admin + "/readyz")
				if err != nil {
					return false
				}
				defer r.Body.Close()
				text, err := io.ReadAll(r.Body)
				return err == nil && r.StatusCode == http.StatusServiceUnavailable && strings.Contains(string(text), tc.want)
			})
			if c, err := b.dialTLS(ca.Pool); err == nil {
				_ = c.Close()
				t.Error("it reached the broker")
			}
			b.stop()
			by, _ := w.doctor(env)
			is(t, by, "rabbitmq: reach", "failed", tc.want, "_CA_FILE")
		})
	}
	if err := os.Chmod(front.KeyFile, 0o644); err != nil {
		t.Fatal(err)
	}
	if c, text := code(w.command(append(env, "FENCERIDER_SOCKET_DIR="+t.TempDir()), "run")); c != 2 || !strings.Contains(text, "private key") {
		t.Errorf("a key that others can read: %d %s", c, text)
	}
}

// TestEveryWayToCouchDBKnowsItsNodesAndAuthorities uses a CouchDB with a private authority, whose
// URL names a host that does not answer. Documents, the registry, the audit, the guard and all
// commands must use the nodes and the authority of the settings. So must the checks of the broker.
func TestEveryWayToCouchDBKnowsItsNodesAndAuthorities(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	ca := leasetest.NewAuthority(t)
	to := *w.couch
	to.User = nil
	front := httptest.NewUnstartedServer(httputil.NewSingleHostReverseProxy(&to))
	front.TLS = &tls.Config{Certificates: []tls.Certificate{ca.Issue("couchdb").Pair}, MinVersion: tls.VersionTLS12}
	front.StartTLS()
	t.Cleanup(front.Close)
	up := *w.couch
	up.Scheme, up.Host = "https", "127.0.0.1:1" // nobody listens there
	broker := *w.amqp
	broker.Host = up.Host
	events := w.db + "-audit"
	w.settings = append(w.settings, "FENCERIDER_COUCHDB_URL="+up.String(), "FENCERIDER_COUCHDB_HOSTS="+front.Listener.Addr().String(),
		"FENCERIDER_COUCHDB_CA_FILE="+ca.File, "FENCERIDER_AUDIT_DATABASE="+events,
		"FENCERIDER_AMQP_URL="+broker.String(), "FENCERIDER_AMQP_HOSTS="+w.amqp.Host)
	t.Cleanup(func() { _, _ = w.do(to.String(), http.MethodDelete, "-audit", "") })
	s := w.holding("guarded", "target")
	s.wrote("doc", `{}`)
	s.stop()
	for _, args := range [][]string{
		{"audit", "search", "--code", "lease_acquired", "--target", "target"}, {"guard", "install", w.db}, {"guard", "status", w.db},
		{"recover", "--dry-run", "--from-documents", w.db},
	} {
		if n, out := code(w.command(nil, args...)); n != 0 {
			t.Errorf("%v: %d %s", args, n, out)
		}
	}
	by, _ := w.doctor([]string{"FENCERIDER_AUDIT_FILE="}, "--database", w.db)
	is(t, by, "registry", "ok", "", "")
	is(t, by, "couchdb: reach", "ok", "version", "")
	is(t, by, "couchdb: database "+w.db+": guard", "ok", "is installed", "")
	is(t, by, "rabbitmq: login", "ok", "RabbitMQ", "")
}
