package e2e

import (
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

func TestReloadSaysWhetherAFileHasChanged(t *testing.T) {
	t.Parallel()
	const policy, certificate = "policy: reloaded\n  ", "RabbitMQ: reloaded\n  "
	const changed, same = "the content has changed", "the content has not changed"
	ca := leasetest.NewAuthority(t)
	front := ca.Issue("front")
	s := harness.StartWithPolicy(t, harness.KeyedPolicy, "FENCERIDER_AMQP_LISTEN_CERT_FILE="+front.CertFile, "FENCERIDER_AMQP_LISTEN_KEY_FILE="+front.KeyFile)
	reload := func(wantCode int) string {
		code, out := harness.RunSocketCommand(s, "reload")
		require.Equal(t, wantCode, code, out)
		return out
	}

	harness.MustWrite(t, s.World.Policy, harness.HintedPolicy)
	out := reload(0)
	assert.Contains(t, out, policy+changed)
	assert.Contains(t, out, certificate+same)

	ca.Issue("front")
	out = reload(0)
	assert.Contains(t, out, policy+same)
	assert.Contains(t, out, certificate+changed)

	harness.MustWrite(t, s.World.Policy, "a mistake")
	reload(2)
	harness.MustWrite(t, s.World.Policy, harness.HintedPolicy)
	assert.Contains(t, reload(0), policy+same, "the file is compared with the policy in force")
}

// TestReloadDisturbsNothing reloads the policy and a certificate while a connection publishes.
func TestReloadDisturbsNothing(t *testing.T) {
	t.Parallel()
	w := harness.NewWorld(t)
	policy := filepath.Join(t.TempDir(), "policy.yaml")
	write := func(rules string) {
		t.Helper()
		text := "version: 1\ndefaults: {tenant_id: tenant, program_id: program, target_namespace: ns, target_id: target, actor_name: actor}\n" + rules
		harness.MustWrite(t, policy, text)
	}
	rabbit := "rabbit: {rules: [{exchange: '', routing_key: '" + w.Queue + "', identity: {}}]}\n"
	write("couch: {rules: [{database: '" + w.DB + "', documents: 'a*', identity: {}}]}\n" + rabbit)
	ca := leasetest.NewAuthority(t)
	front := ca.Issue("front")
	s := w.StartWithLease("guarded", "target", "FENCERIDER_POLICY_FILE="+policy, "FENCERIDER_AMQP_LISTEN_CERT_FILE="+front.CertFile, "FENCERIDER_AMQP_LISTEN_KEY_FILE="+front.KeyFile)
	dial := func() *amqp091.Connection {
		t.Helper()
		conn, err := s.DialTLS(ca.Pool)
		require.NoError(t, err)
		t.Cleanup(func() { _ = conn.Close() })
		return conn
	}
	k := w.WorkerOn(dial())
	k.MustPublish("before")
	if a, err := s.Put("b1", `{}`); err != nil || a.Code != http.StatusForbidden {
		t.Errorf("a document without a rule: %v %v", a.Code, err)
	}

	// `fencerider reload` prints the result.
	write("couch: {rules: [{database: '" + w.DB + "', documents: 'b*', identity: {}}]}\n" + rabbit)
	ca.Issue("front", leasetest.WithCommonName("second"))
	n, text := s.RunCommand("reload")
	assert.Zero(t, n, text)
	assert.Contains(t, text, "policy: reloaded")
	assert.Contains(t, text, "workers' way to RabbitMQ: reloaded")
	if a, err := s.Put("b1", `{}`); err != nil || a.Code != http.StatusCreated {
		t.Errorf("under the new policy: %v %v", a.Code, err)
	}
	if a, err := s.Put("a1", `{}`); err != nil || a.Code != http.StatusForbidden {
		t.Errorf("the old policy still counts: %v %v", a.Code, err)
	}
	k.MustPublish("after")
	if name := dial().ConnectionState().PeerCertificates[0].Subject.CommonName; name != "second" {
		t.Errorf("a new connection sees the certificate of %s", name)
	}

	// A policy with a mistake is not used. The new certificate is, all the same.
	write("couch: {rulez: []}\n")
	ca.Issue("front", leasetest.WithCommonName("third"))
	n, text = s.RunCommand("reload")
	assert.Equal(t, 2, n, text)
	assert.Contains(t, text, `did you mean "rules"`)
	assert.Contains(t, text, "the previous version is still in use")
	assert.Contains(t, text, "workers' way to RabbitMQ: reloaded")
	write("couch: {stamp: other}\n")
	n, text = s.RunCommand("reload")
	assert.Equal(t, 2, n, text)
	assert.Contains(t, text, "requires a sidecar restart")
	require.NoError(t, os.Remove(front.KeyFile))
	n, text = s.RunCommand("reload")
	assert.Equal(t, 2, n, text)
	assert.Contains(t, text, "the private key of workers' way to RabbitMQ")
	if a, err := s.Put("b2", `{}`); err != nil || a.Code != http.StatusCreated {
		t.Errorf("after a bad file: %v %v", a.Code, err)
	}
	if name := dial().ConnectionState().PeerCertificates[0].Subject.CommonName; name != "third" {
		t.Errorf("a new connection sees the certificate of %s", name)
	}
	k.MustPublish("after a bad file")

	// SIGHUP reloads, too.
	write("couch: {rules: [{database: '" + w.DB + "', documents: 'c*', identity: {}}]}\n" + rabbit)
	s.Signal(syscall.SIGHUP)
	leasetest.Eventually(t, "the policy is read anew", func() bool {
		a, err := s.Put("c1", `{}`)
		return err == nil && (a.Code == http.StatusCreated || a.Code == http.StatusConflict)
	})
	k.MustPublish("after the signal")
	ms := w.DrainQueue()
	assert.Len(t, ms, 4, harness.Bodies(ms))
	if !strings.Contains(s.Logs(), "target_lease_reload") {
		t.Error("the audit knows of no reload")
	}
	s.Stop()
}
