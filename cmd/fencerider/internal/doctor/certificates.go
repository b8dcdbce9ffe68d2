package doctor

import (
	"fmt"
	"time"

	"github.com/starintel/fencerider/proxy/certs"
)

// checkCertificates reports when each TLS certificate in use expires. It must run after the other
// checks, because their connections collect the servers' certificates.
func checkCertificates(w *certs.Watch) []Finding {
	var out []Finding
	for _, c := range w.Expiries() {
		check, end := "certificate: "+string(c.Holder), c.NotAfter.Format(time.DateOnly)
		days := int(c.Left / (24 * time.Hour))
		switch {
		case c.Left < 0:
			out = append(out, newFinding(check, Failed, "expired on "+end, "renew the certificate"))
		case c.Soon:
			out = append(out, newFinding(check, Warning, fmt.Sprintf("expires on %s, in %d days", end, days), "renew the certificate"))
		default:
			out = append(out, okFinding(check, "valid until %s (%d more days)", end, days))
		}
	}
	return out
}
