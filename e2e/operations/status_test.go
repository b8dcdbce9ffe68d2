package operations

import (
	"encoding/json"
	"html"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

// TestStatusShowsWhatHappens checks the output of `fencerider status`, and the status page in a
// browser.
func TestStatusShowsWhatHappens(t *testing.T) {
	t.Parallel()
	w := harness.NewWorld(t)
	// The leases must outlast the start of a browser on a busy machine.
	const ttl = 2 * time.Minute
	s := w.StartWithLease("guarded", "target-1", "FENCERIDER_TTL_DEFAULT="+ttl.String(), "FENCERIDER_ARRIVAL_BOUND=30s")
	a := s.Control("/v1/leases/acquire", `{"target_id":"target-2"}`)
	require.Equal(t, http.StatusOK, a.Code, a.Body)
	put := func(id, lease string, want int) {
		t.Helper()
		a := harness.SendThrough(s, http.MethodPut, "/"+id, `{}`, "Fencerider-Lease", lease)
		require.Equal(t, want, a.Code, "%+v", a)
	}
	leases := map[string]string{}
	status := func() map[string]any {
		t.Helper()
		_, text := s.RunCommand("status", "--json")
		var v map[string]any
		require.NoError(t, json.Unmarshal([]byte(text[:strings.IndexByte(text, '\n')+1]), &v), text)
		return v
	}
	for _, l := range status()["leases"].([]any) {
		l := l.(map[string]any)
		leases[l["lock_identity"].(map[string]any)["target_id"].(string)] = l["lease_id"].(string)
		if ms := l["remaining_ms"].(float64); ms <= 0 || ms > float64(ttl.Milliseconds()) {
			t.Errorf("%v ms are left", ms)
		}
	}
	put("a", leases["target-2"], http.StatusCreated)
	w.InvalidateLease(harness.Identity(t, "target-2"), leaseclient.StateRevoked)
	leasetest.Eventually(t, "the loss is known", func() bool { return len(status()["losses"].([]any)) == 1 })
	put("b", leases["target-2"], http.StatusForbidden)
	put("c", leases["target-2"], http.StatusForbidden)

	n, text := s.RunCommand("status")
	if n != 0 {
		t.Errorf("status %d", n)
	}
	for _, want := range []string{", ready", "+ lease_store", "target-1", "of " + ttl.String() + " left", "held for", "couch  accepted", "lease_lost", "target-2", "2 times", "revoked"} {
		if !strings.Contains(text, want) {
			t.Errorf("no %q in\n%s", want, text)
		}
	}

	page := func() harness.Response {
		t.Helper()
		r, err := http.NewRequest(http.MethodGet, "http://"+s.Admin+"/", nil)
		require.NoError(t, err)
		a, err := w.Send(r)
		require.NoError(t, err)
		return a
	}
	s.Control("/v1/leases/release", `{"lease_id":"`+s.MustAcquire(`{"target_id":"`+strings.Repeat("long", 60)+`"}`)+`"}`)
	// The frame has the width of a phone. The script replaces it by its content, and counts what would have to be scrolled sideways.
	phone := filepath.Join(t.TempDir(), "phone.html")
	harness.MustWrite(t, phone, `<iframe width="390" srcdoc="`+html.EscapeString(page().Body)+`" onload="const d = this.contentDocument;
		const wide = [...d.querySelectorAll('html, section')].filter(e => e.scrollWidth > e.clientWidth);
		document.body.innerHTML = d.documentElement.innerHTML + wide.length + ' parts are too wide'"></iframe>`)
	dom := inBrowser(t, "file://"+phone)
	for _, want := range []string{"<title>ready", "target-1", leases["target-1"], "lease_lost", "revoked", leases["target-2"], "lease_store", "<progress", "held for", "0 parts are too wide"} {
		if !strings.Contains(dom, want) {
			t.Errorf("the page shows no %q:\n%s", want, dom)
		}
	}
	for _, no := range []string{"<script", "src=", "ZgotmplZ"} {
		if strings.Contains(dom, no) {
			t.Errorf("the page has %q", no)
		}
	}
	// After the loss of its lease, the command and the page say that the sidecar is not ready.
	w.InvalidateLease(harness.Identity(t, "target-1"), leaseclient.StateRevoked)
	leasetest.Eventually(t, "the command says that it is not ready", func() bool {
		n, text := s.RunCommand("status")
		return n == 3 && strings.Contains(text, "not ready") && strings.Contains(text, "no lease is held")
	})
	a = page()
	assert.Contains(t, a.Body, "not ready")
	assert.Contains(t, a.Header.Get("Content-Security-Policy"), "default-src 'none'", a.Body)
	s.Stop()
}

func TestWaitAsksTheSidecarOfItsSocket(t *testing.T) {
	t.Parallel()
	w := harness.NewWorld(t)
	holder := w.StartWithLease("guarded", "target")
	standby := w.Prepare("guarded", nil, []string{"run"}, "FENCERIDER_LEASE_TARGET_ID=target")
	wait := func(s *harness.Sidecar, admin, most string) (int, string) {
		return harness.ExitCode(w.Command([]string{"FENCERIDER_SOCKET_DIR=" + s.Dir + "/s", "FENCERIDER_ADMIN_LISTEN=" + admin}, "wait", "--max", most))
	}
	if n, text := wait(standby, holder.Admin, "1s"); n != 3 || !strings.Contains(text, "no sidecar is responding") {
		t.Errorf("before the start: %d %s", n, text)
	}
	standby.Launch()
	leasetest.Eventually(t, "wait names the standby's missing lease", func() bool {
		n, text := wait(standby, holder.Admin, "1s")
		return n == 3 && strings.Contains(text, "lease: not held")
	})
	if n, text := wait(holder, "off", "30s"); n != 0 {
		t.Errorf("without an admin listener: %d %s", n, text)
	}
	// A worker's container may have the setting and lack the volume.
	require.NoError(t, os.Remove(holder.Dir+"/s/control.sock"))
	if n, text := wait(holder, holder.Admin, "30s"); n != 0 {
		t.Errorf("without the socket: %d %s", n, text)
	}
}

func TestLeaseCommandsTakeTheIdentityFromThePolicy(t *testing.T) {
	t.Parallel()
	w := queueWorld(t)
	harness.MustWrite(t, w.Policy, `{version: 2, defaults: {tenant_id: t, program_id: p, actor_name: a, workflow_name: nightly},
		couch: {rules: [{database: results, identity: {target_namespace: pages, target_id: "{doc._id}"}}]}}`)
	s := w.Start("guarded")
	s.WaitReady()
	lease := s.MustAcquire(`{"target_id":"x"}`)
	for _, command := range []string{"lease list", "lease list --target x", "lease inspect --target x"} {
		harness.WaitForCommandOutput(s, command, lease, "pages/x", "nightly")
	}
	whole := s.MustAcquire(`{"tenant_id":"t","program_id":"p","actor_name":"a","target_namespace":"pages","target_id":"x"}`)
	if got := w.Inspect(whole).WorkflowName; got != "default" {
		t.Errorf("the policy has moved a complete request to the workflow %s", got)
	}
}

func TestUnreachableBrokerIsNotReportedAsRefusedLogin(t *testing.T) {
	t.Parallel()
	w := harness.NewWorld(t)
	broker, brokerURL := harness.Link(t, w.AMQP)
	broker.SetDown(true)
	s := w.Start("guarded", "FENCERIDER_AMQP_URL="+brokerURL, "FENCERIDER_AMQP_LOGIN=sidecar")
	harness.WaitForCommandOutput(s, "status", "+ service")
	_, out := harness.ExitCode(exec.Command(harness.Python, "-c", "import pika, sys; pika.BlockingConnection(pika.URLParameters(sys.argv[1]))", "amqp://"+s.AMQP))
	assert.Contains(t, out, "upstream_unavailable")
	assert.NotContains(t, out, "Probable")
	bunny := func() *exec.Cmd {
		return exec.Command("ruby", "-rbunny", "-e", "Bunny.new(ARGV[0]).start.close", "amqp://"+s.AMQP)
	}
	broker.SetDown(false)
	harness.MustRun(t, bunny())
	broker.SetDown(true)
	_, out = harness.ExitCode(bunny())
	assert.Contains(t, out, "ECONNRESET")
}

func TestStatusNamesARefusedLogin(t *testing.T) {
	t.Parallel()
	w := harness.NewWorld(t)
	couch := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if _, _, sent := r.BasicAuth(); sent {
			w.WriteHeader(http.StatusUnauthorized)
		}
	}))
	t.Cleanup(couch.Close)
	w.Settings = []string{"FENCERIDER_AMQP_URL=" + harness.WithCredentials(w.AMQP, "nobody", "wrong-password")}
	harness.WaitForCommandOutput(w.Start("guarded", "FENCERIDER_AMQP_LOGIN=worker"), "status", "+ couchdb ok", "+ rabbitmq login refused")
	s := w.Start("guarded", "FENCERIDER_AMQP_LOGIN=sidecar", "FENCERIDER_COUCHDB_URL=http://nobody:wrong-password@"+couch.Listener.Addr().String())
	harness.WaitForCommandOutput(s, "status", "- couchdb login refused", "- rabbitmq login refused")
}
