package app

import (
	"crypto/tls"
	"crypto/x509"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/config"
	"github.com/starintel/fencerider/leaseclient/leasetest"
	"github.com/starintel/fencerider/proxy/certs"
	"github.com/starintel/fencerider/proxy/control"
)

// TestReloadKeepsAValidCertificate: an expired one in the files does not take its place.
func TestReloadKeepsAValidCertificate(t *testing.T) {
	ca := leasetest.NewAuthority(t)
	used := ca.Issue("used")
	live := New(&config.Config{})
	c, err := live.certificate("a listener", certs.API, used.CertFile, used.KeyFile)
	require.NoError(t, err)
	replace := func(change func(c *x509.Certificate)) control.Reloaded {
		next := ca.Issue("next", change)
		for from, to := range map[string]string{next.CertFile: used.CertFile, next.KeyFile: used.KeyFile} {
			b, err := os.ReadFile(from)
			require.NoError(t, err)
			require.NoError(t, os.WriteFile(to, b, 0o600))
		}
		return live.reload(control.ReloadOptions{}).Reloaded[0]
	}
	end := func() time.Time {
		shown, err := c.GetCertificate(&tls.ClientHelloInfo{})
		require.NoError(t, err)
		return shown.Leaf.NotAfter
	}
	before := end()
	for want, change := range map[string]func(c *x509.Certificate){
		"expired on":          func(c *x509.Certificate) { c.NotAfter = time.Now().Add(-time.Minute) },
		"is not valid before": func(c *x509.Certificate) { c.NotBefore = time.Now().Add(time.Minute) },
	} {
		if r := replace(change); r.OK || !strings.Contains(r.Reason, want) || end() != before {
			t.Errorf("%v; the one in use ends at %s", r, end())
		}
	}
	later := time.Now().Add(48 * time.Hour).Truncate(time.Second).UTC()
	if r := replace(func(c *x509.Certificate) { c.NotAfter = later }); !r.OK || !end().Equal(later) {
		t.Errorf("%v; the one in use ends at %s", r, end())
	}
}
