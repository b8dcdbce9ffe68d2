package operations

import (
	"crypto/tls"
	"errors"
	"fmt"
	"strings"
	"testing"

	"github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

// TestLoginByCertificate covers SASL EXTERNAL: the sidecar's certificate names the broker's user,
// and the worker has no password.
func TestLoginByCertificate(t *testing.T) {
	t.Parallel()
	ca := leasetest.NewAuthority(t)
	server, shown, nobody := ca.Issue("broker"), ca.Issue("guest"), ca.Issue("nobody")
	addr := harness.FreeAddr(t)
	b := harness.NewDedicatedBroker(t, fmt.Sprintf(`listeners.ssl.1 = %s
ssl_options.cacertfile = @DIR@/ca.pem
ssl_options.certfile = @DIR@/broker.pem
ssl_options.keyfile = @DIR@/broker-key.pem
ssl_options.verify = verify_peer
ssl_options.fail_if_no_peer_cert = true
ssl_cert_login_from = common_name
auth_mechanisms.1 = EXTERNAL
auth_mechanisms.2 = PLAIN
`, addr), "rabbitmq_auth_mechanism_ssl", ca.File, server.CertFile, server.KeyFile)
	w := harness.NewWorld(t)
	w.UseBroker(b)
	env := []string{
		"FENCERIDER_AMQP_URL=amqps://guest:guest@" + addr + "/", "FENCERIDER_AMQP_CA_FILE=" + ca.File,
		"FENCERIDER_AMQP_CERT_FILE=" + shown.CertFile, "FENCERIDER_AMQP_KEY_FILE=" + shown.KeyFile,
	}
	s := w.StartWithLease("guarded", "target", env...)
	login := amqp091.Config{SASL: []amqp091.Authentication{&amqp091.ExternalAuth{}}}
	conn, err := amqp091.DialConfig("amqp://"+s.AMQP+"/", login)
	require.NoError(t, err)
	defer conn.Close()
	ch, err := conn.Channel()
	require.NoError(t, err)
	require.NoError(t, ch.Confirm(false))
	publish := func(user string) error {
		d, err := ch.PublishWithDeferredConfirmWithContext(t.Context(), "", w.Queue, false, false, amqp091.Publishing{UserId: user, Body: []byte("by certificate")})
		if err != nil {
			return err
		}
		if ok, err := d.WaitContext(t.Context()); err != nil || !ok {
			return fmt.Errorf("not confirmed: %w", err)
		}
		return nil
	}
	require.NoError(t, publish("guest"))
	if ms := w.DrainQueue(); assert.Len(t, ms, 1) {
		assert.Equal(t, int64(1), harness.Token(ms[0]), "%+v", ms)
		assert.Equal(t, "guest", ms[0].UserId, "%+v", ms)
	}
	// The broker refuses a message whose user-id names another user than that of the connection. It has
	// accepted the one before, so the connection has the certificate's user.
	closed := ch.NotifyClose(make(chan *amqp091.Error, 1))
	_ = ch.PublishWithContext(t.Context(), "", w.Queue, false, false, amqp091.Publishing{UserId: "other"})
	if e := <-closed; e == nil || e.Code != 406 {
		t.Errorf("another user: %v", e)
	}
	assert.Empty(t, w.DrainQueue())

	// With the certificate of an unknown user, the worker gets the broker's own refusal.
	other := w.StartWithLease("guarded", "other", append(env, "FENCERIDER_AMQP_CERT_FILE="+nobody.CertFile, "FENCERIDER_AMQP_KEY_FILE="+nobody.KeyFile)...)
	direct := login
	direct.TLSClientConfig = &tls.Config{RootCAs: ca.Pool, Certificates: []tls.Certificate{nobody.Pair}, MinVersion: tls.VersionTLS12}
	_, want := amqp091.DialConfig("amqps://"+addr+"/", direct)
	_, got := amqp091.DialConfig("amqp://"+other.AMQP+"/", login)
	if !sameRefusal(want, got) {
		t.Errorf("through the sidecar: %v, directly: %v", got, want)
	}
	other.Stop()
}

// sameRefusal reports whether two errors have the same code and text of the broker.
func sameRefusal(a, b error) bool {
	x, ok := errors.AsType[*amqp091.Error](a)
	y, ok2 := errors.AsType[*amqp091.Error](b)
	return ok && ok2 && x.Code == y.Code && x.Reason == y.Reason
}

// TestUpdateSecret checks that the sidecar passes on a worker's new credentials and the broker's
// answer.
func TestUpdateSecret(t *testing.T) {
	t.Parallel()
	w := harness.NewWorld(t)
	s := w.StartWithLease("guarded", "target")
	update := func(host string) error {
		u := *w.AMQP
		u.Host = host
		conn, err := amqp091.Dial(u.String())
		require.NoError(t, err)
		defer conn.Close()
		gone := conn.NotifyClose(make(chan *amqp091.Error, 1))
		if err := conn.UpdateSecret("guest", "rotation"); err != nil {
			return err
		}
		select {
		case e := <-gone:
			return e
		default:
		}
		// The connection still works.
		_, err = conn.Channel()
		return err
	}
	want, got := update(w.AMQP.Host), update(s.AMQP)
	if (want == nil) != (got == nil) || want != nil && !sameRefusal(want, got) {
		t.Errorf("through the sidecar: %v, directly: %v", got, want)
	}
}

// TestMessageOverTheBrokersLimit publishes a message that is too large for the broker. The worker
// gets the broker's own refusal, and the commit log is empty afterwards.
func TestMessageOverTheBrokersLimit(t *testing.T) {
	t.Parallel()
	b := harness.NewDedicatedBroker(t, "max_message_size = 65536\n", "")
	w := harness.NewWorld(t)
	w.UseBroker(b)
	s := w.StartWithLease("guarded", "target")
	u := *b.URL
	u.Host = s.AMQP
	conn, err := amqp091.Dial(u.String())
	require.NoError(t, err)
	defer conn.Close()
	ch, err := conn.Channel()
	require.NoError(t, err)
	closed := ch.NotifyClose(make(chan *amqp091.Error, 1))
	require.NoError(t, ch.PublishWithContext(t.Context(), "", w.Queue, false, false, amqp091.Publishing{Body: make([]byte, 100_000)}))
	if e := <-closed; e == nil || e.Code != 406 || !strings.Contains(e.Reason, "larger than configured max size 65536") {
		t.Errorf("worker heard %v", e)
	}
	leasetest.Eventually(t, "the log is empty", func() bool { return !w.HasUnsettledCommits() })
	if rows := w.Quarantined(); len(rows) != 0 {
		t.Errorf("%d commits in quarantine", len(rows))
	}
	if ms := w.DrainQueue(); len(ms) != 0 {
		t.Errorf("%d messages in the queue", len(ms))
	}
}
