package fixedtarget

import (
	"crypto/sha256"
	"encoding/base64"
	"fmt"
	"net"
	"os"
)

// listenerIDBytes is how many bytes of the SHA-256 hash are used for a listener ID.
const listenerIDBytes = 12

// listenerID returns an ID for the endpoint at which workers reach ln. It is derived from the port
// and either the network namespace (for a loopback address) or the host name. A worker of an
// earlier sidecar can reach this sidecar if and only if the two sidecars have a listener ID in
// common.
func listenerID(ln *net.TCPListener) string {
	at, _ := ln.Addr().(*net.TCPAddr)
	where, err := "", error(nil)
	if at.IP.IsLoopback() {
		where, err = networkNamespaceID(ln)
	} else {
		// Use the host name rather than the boot ID, because workers on other machines survive a
		// reboot of this machine.
		where, err = os.Hostname()
	}
	if err != nil {
		where = "" // safe fallback: all sidecars on this port share one ID
	}
	sum := sha256.Sum256(fmt.Appendf(nil, "%s/%d", where, at.Port))
	return base64.RawURLEncoding.EncodeToString(sum[:listenerIDBytes])
}
