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

// openListeners sets the addresses of the listeners, and who may connect to them.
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

// socketMode returns the file mode of the sockets. No mode admits exactly one more user. So for a worker of another user the
// files are open to all, and the sidecar checks the user of each connection.
func socketMode(c *config.Config) os.FileMode {
	const private, open = 0o600, 0o666
	mode, _ := strconv.ParseUint(c.SocketMode, 8, 9) // package config has checked the text
	mode = cmp.Or(mode, private)                     // the mode 0 would lock out the sidecar's own user
	if mode == private && c.WorkerUID != 0 {
		return open
	}
	return os.FileMode(mode)
}

// openAPI sets who may use the lease API, and its rate limits.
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
	// Cursors of one sidecar are valid at the others of its deployment.
	mac := hmac.New(sha256.New, pepper)
	mac.Write([]byte("fencerider cursors " + s.Namespace))
	o.API.CursorKey = mac.Sum(nil)
	if s.APIListen != "off" {
		o.APIListen = s.APIListen
		o.APITLS, err = s.apiCertificate()
	}
	return err
}

// apiKeys returns the API keys of the settings.
func apiKeys(c *config.Config) apikey.File {
	if content := c.APIKeys.Reveal(); content != "" {
		return apikey.FromContent(config.Prefix+"API_KEYS", content)
	}
	return apikey.OpenFile(c.APIKeysFile)
}

// probesOf returns which probes the sidecar trusts. A probe without a token can be a kubelet's only in a pod, or on a listener
// that other machines reach.
func probesOf(c *config.Config) proxy.Probes {
	inPod := os.Getenv("KUBERNETES_SERVICE_HOST") != ""
	return proxy.Probes{Token: c.ProbeToken.Reveal(), TrustUserAgent: inPod || slices.Contains(c.Expose, "admin")}
}
