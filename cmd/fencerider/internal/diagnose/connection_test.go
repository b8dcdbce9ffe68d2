package diagnose

import (
	"crypto/tls"
	"crypto/x509"
	"net/url"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestRemedyForACertificateFitsTheOptionsOfTheURL(t *testing.T) {
	otherName := x509.HostnameError{Certificate: &x509.Certificate{DNSNames: []string{"shop.example"}}, Host: "10.0.0.1"}
	for _, c := range []struct {
		options string
		failure error
		want    string
	}{
		{options: "", failure: otherName, want: "use a host name that matches the server's certificate"},
		{options: "master_set=leases", failure: otherName, want: "sentinel announce-hostnames yes"},
		{options: "skip_verify=true", failure: otherName, want: "skip_verify has no effect"},
		{options: "skip_verify=true", failure: x509.UnknownAuthorityError{}, want: "skip_verify has no effect"},
	} {
		s := Server{Protocol: Valkey, URL: &url.URL{Scheme: "valkeys", Host: "store:6379", RawQuery: c.options}}

		p, isKnown := s.explainTLS(&tls.CertificateVerificationError{Err: c.failure})

		require.True(t, isKnown)
		assert.Contains(t, p.Remedy, c.want)
	}
}
