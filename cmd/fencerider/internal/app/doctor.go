package app

import (
	"errors"
	"fmt"
	"net/url"
	"os"
	"path/filepath"
	"time"

	"github.com/starintel/fencerider/cmd/fencerider/internal/doctor"
	"github.com/starintel/fencerider/config"
	"github.com/starintel/fencerider/couch"
	"github.com/starintel/fencerider/couch/client"
	"github.com/starintel/fencerider/fence/policy"
	"github.com/starintel/fencerider/proxy/apikey"
	"github.com/starintel/fencerider/proxy/certs"
)

// Doctor opens the clients that `fencerider doctor` needs. workerCouchDB is the CouchDB URL that a
// worker itself uses, and may be nil.
func (p *Parts) Doctor(workerCouchDB *url.URL) (o doctor.Options, err error) {
	o = doctor.Options{
		Namespace: p.Namespace, StarIntelPrefix: p.StarIntelPrefix, TrustStore: p.Registry == "trust-store",
		RegistryDatabase: p.RegistryDatabase, CouchLogin: p.CouchLogin == "sidecar", AMQPLogin: p.AMQPLogin == "sidecar",
		AMQPHosts: p.AMQPHosts, MaxConflictRequeues: p.LendReturns, HasPolicy: p.PolicyFile != "", Certificates: p.certs,
		Servers: p.Servers(), UnderDev: p.UnderDev,
	}
	if p.UnderDev {
		o.Settings = checkDev(p.Config)
	} else {
		o.Settings = append(checkSettings(p.Config), checkStart(p.Config)...)
	}
	if o.Registry, err = p.registryServer(); err != nil {
		return o, err
	}
	if o.HasPolicy {
		if o.Policy, err = ParsePolicy(p.PolicyFile, policy.ParseOptions{Classes: p.OperationClasses}); err != nil {
			return o, err
		}
	}
	o.Databases, o.Patterns = o.Policy.FencedDatabases()
	if o.Store, err = p.Store(); err != nil {
		return o, err
	}
	if p.couchURL() != nil {
		if o.CouchDB, err = p.CouchDB(); err != nil {
			return o, err
		}
		o.Guard = couch.NewGuard(o.CouchDB)
		// This call can't fail, because p.CouchDB has just read the same CA file.
		o.WorkerCouchDB, _ = p.newCouch("CouchDB", certs.CouchDB, workerCouchDB, p.CouchDBCAFile, client.Options{})
	}
	b, err := p.broker()
	if b.url != nil && err != nil {
		return o, err
	}
	o.AMQP, o.AMQPTLS = b.url, p.watchExpiry(certs.RabbitMQ, b.url, b.tls)
	if _, _, err = p.listenerCertificates(); err == nil {
		_, err = p.apiCertificate()
	}
	return o, err
}

// checkDev returns the single finding that replaces the settings checks under `fencerider dev`,
// which chooses the settings itself.
func checkDev(c *config.Config) []doctor.Finding {
	found := "this sidecar runs under `fencerider dev`, so the production checks are skipped"
	if c.Mode == "observe" {
		found += "; it is in observe mode, so no write is refused"
	}
	return []doctor.Finding{{Check: "dev", State: doctor.OK, Found: found}}
}

// checkSettings runs the doctor's configuration checks, which don't contact any server.
func checkSettings(c *config.Config) []doctor.Finding {
	var out []doctor.Finding
	warn := func(check, found, do string) {
		out = append(out, doctor.Finding{Check: check, State: doctor.Warning, Found: found, Do: do})
	}
	if c.Mode == "observe" {
		warn("mode", "the sidecar is in observe mode: it forwards every write, so nothing is fenced",
			"set "+config.Prefix+"MODE=enforce once the log no longer reports writes that would be refused")
	}
	if c.AllowVolatile {
		warn("lease store: durability", "the settings allow a Valkey server that can lose data, so the fencing guarantees don't apply",
			"unset "+config.Prefix+"ALLOW_VOLATILE_STORE")
	}
	for _, name := range c.Expose {
		if name != "admin" && c.WorkerPassword.Reveal() == "" && c.WorkersFile == "" {
			warn("listener "+name, "other machines can connect to this listener and write under this sidecar's leases",
				"remove the listener from "+config.Prefix+"EXPOSE, or list the allowed workers in "+config.Prefix+"WORKERS_FILE")
		}
	}
	if probes := probesOf(c); probes.Token == "" && probes.TrustUserAgent {
		out = append(out, doctor.Finding{
			Check: "probes", State: doctor.NotChecked,
			Found: "no probe token is set, so anyone who can reach the admin listener can impersonate the kubelet",
			Do: "run `fencerider inject` on the workload; outside of Kubernetes, set " + config.Prefix +
				"SERVICE_PROBE_TOKEN to a random string",
		})
	}
	if c.AuditFile == "" && c.AuditDatabase == "" {
		warn("audit", "audit events are written only to the sidecar's log",
			"set "+config.Prefix+"AUDIT_FILE or "+config.Prefix+"AUDIT_DATABASE")
		out[len(out)-1].Optional = true
	}
	if c.HasAPIKeys() {
		// The error is ignored because checkStart already reports an unreadable API keys file.
		keys, _ := apiKeys(c).List()
		for _, k := range keys {
			if k.Active(time.Now()) && k.HasCapability(apikey.Lease) && k.HasCapability(apikey.ForceRelease) {
				warn("api key "+k.ID, "this API key can both acquire leases and force-release other owners' leases",
					"use a separate API key for each: a leaked key then does less harm, "+
						"and an API key cannot force-release its own leases anyway")
			}
		}
	}
	dir := c.SocketDir
	for {
		fi, err := os.Stat(dir)
		switch {
		case errors.Is(err, os.ErrNotExist) && dir != filepath.Dir(dir):
			dir = filepath.Dir(dir)
			continue
		case err != nil:
			warn("sockets", "the socket directory cannot be read", "check the path and permissions of "+config.Prefix+"SOCKET_DIR")
		case dir == c.SocketDir && fi.Mode().Perm()&0o022 != 0 && fi.Mode()&os.ModeSticky == 0:
			warn("sockets",
				fmt.Sprintf("other users can write to the socket directory (mode %04o) and replace the sockets", fi.Mode().Perm()),
				"chmod 0700 "+c.SocketDir)
		default:
			out = append(out, doctor.Finding{Check: "sockets", State: doctor.OK, Found: c.SocketDir})
		}
		return out
	}
}
