package app

import (
	"cmp"
	"crypto/hmac"
	"crypto/sha256"
	"os"
	"slices"
	"strconv"

	"github.com/starintel/fencerider/cmd/fencerider/internal/usage"
	"github.com/starintel/fencerider/config"
	"github.com/starintel/fencerider/proxy"
	"github.com/starintel/fencerider/proxy/api"
	"github.com/starintel/fencerider/proxy/apikey"
)

// openListeners configures the listeners' addresses, certificates and access control.
func (s *sidecar) openListeners() (err error) {
	o := &s.opts
	o.Listeners = proxy.Listeners{
		CouchListen: s.CouchListen, AMQPListen: s.AMQPListen, SocketDir: s.SocketDir,
		SocketMode: socketMode(s.Config), WorkerUID: s.WorkerUID,
	}
	if s.AdminListen != "off" {
		o.AdminListen = s.AdminListen
	}
	if err := s.openAPI(); err != nil {
		return err
	}
	if o.CouchTLS, o.AMQPTLS, err = s.listenerCertificates(); err != nil {
		return err
	}
	o.Workers, err = readWorkers(s.Config, s.Log)
	return err
}

// socketMode returns the file mode for the sidecar's Unix sockets. File permissions can't grant
// access to exactly one additional user. If the worker runs as a different user, the default mode
// is therefore widened to all users, and the sidecar checks the peer's user ID on each connection
// instead.
func socketMode(c *config.Config) os.FileMode {
	const private, open = 0o600, 0o666
	mode, _ := strconv.ParseUint(c.SocketMode, 8, 9) // Package config has already validated the value.
	mode = cmp.Or(mode, private)                     // Mode 0 would lock out the sidecar's own user.
	if mode == private && c.WorkerUID != 0 {
		return open
	}
	return os.FileMode(mode)
}

// openAPI configures authentication and rate limits for the lease API.
func (s *sidecar) openAPI() (err error) {
	o := &s.opts
	o.API = api.Options{
		Local: *s.localPrincipal(s.leaseOwner), Identity: s.identity, Classes: s.OperationClasses,
		Deadline: s.Deadline, DeadlineCeiling: s.DeadlineCeiling,
		Rate: s.APIRate, Burst: s.APIBurst, Concurrency: s.APIConcurrency, MaxLeases: s.LeasesMax,
	}
	if !s.HasAPIKeys() {
		return nil
	}
	pepper := []byte(s.APIPepper.Reveal())
	if o.API.Keys, err = apikey.NewVerifier(apiKeys(s.Config), pepper); err != nil {
		return usage.Wrap(err)
	}
	// Derive the cursor signing key from shared settings, so that a pagination cursor issued by one
	// sidecar is valid at every sidecar in the deployment.
	mac := hmac.New(sha256.New, pepper)
	mac.Write([]byte("fencerider cursors " + s.Namespace))
	o.API.CursorKey = mac.Sum(nil)
	if s.APIListen != "off" {
		o.APIListen = s.APIListen
		o.APITLS, err = s.apiCertificate()
	}
	return err
}

// apiKeys returns the configured API keys: the content of FENCERIDER_API_KEYS if it is set, and
// otherwise the API keys file.
func apiKeys(c *config.Config) apikey.File {
	if content := c.APIKeys.Reveal(); content != "" {
		return apikey.FromContent(config.Prefix+"API_KEYS", content)
	}
	return apikey.OpenFile(c.APIKeysFile)
}

// probesOf returns the rules for recognizing Kubernetes probes. A request without the probe token
// can be recognized by its User-Agent, but only where it could really come from a kubelet. That is
// the case if the sidecar runs in a pod, or if its admin listener is exposed to other machines.
func probesOf(c *config.Config) proxy.Probes {
	inPod := os.Getenv("KUBERNETES_SERVICE_HOST") != ""
	return proxy.Probes{Token: c.ProbeToken.Reveal(), TrustUserAgent: inPod || slices.Contains(c.Expose, "admin")}
}
