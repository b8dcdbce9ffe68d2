package fixedtarget

import (
	"crypto/sha256"
	"encoding/base64"
	"fmt"
	"net"
	"os"
)

// listenerIDBytes is how many bytes of the digest make a listener id.
const listenerIDBytes = 12

// listenerID returns a name for the place where workers reach a listener. A worker that has reached one sidecar can reach its successor
// exactly if both have an id in common.
func listenerID(ln *net.TCPListener) string {
	at, _ := ln.Addr().(*net.TCPAddr)
	where, err := "", error(nil)
	if at.IP.IsLoopback() {
		where, err = networkNamespaceID(ln)
	} else {
		// Use the host name, because workers on other machines outlive a reboot of this one.
		where, err = os.Hostname()
	}
	if err != nil {
		where = "" // then every sidecar on this port has the same id, which is safe
	}
	sum := sha256.Sum256(fmt.Appendf(nil, "%s/%d", where, at.Port))
	return base64.RawURLEncoding.EncodeToString(sum[:listenerIDBytes])
}
