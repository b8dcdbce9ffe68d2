// Package redirect rewrites the addresses of a worker so that they lead to its sidecar. The commands dev, exec, follow and
// inject share it, so a worker finds its database and its virtual host under each of them.
//
// This package may change with any version: other programs must not import it.
//
// Addresses are read with a pattern, since net/url refuses references of Kubernetes such as $(HOST).
package redirect

import (
	"regexp"
	"strings"
)

// parts finds scheme, login, host, path and options of the first address of a list.
var parts = regexp.MustCompile(`^(\w+)://([^/\s]*@|[^/:\s]*:\d*[^/\d\s][^@\s]*@)?([^/?;\s]*)([^?;\s]*)([^;\s]*)\S*$`)

// Address is a URL in its parts, each as it was written.
type Address struct {
	Scheme string
	// Login ends with its @, and Options begin with their question mark.
	Login, Host, Path, Options string
}

// Parse reads an address. Of a list of addresses, as Celery takes it, the first one counts.
func Parse(text string) (Address, bool) {
	m := parts.FindStringSubmatch(strings.TrimSpace(text))
	if m == nil {
		return Address{}, false
	}
	return Address{Scheme: m[1], Login: m[2], Host: m[3], Path: m[4], Options: m[5]}, true
}

// String returns the address as a URL.
func (a Address) String() string { return a.Scheme + "://" + a.Login + a.Host + a.Path + a.Options }

// Listener is where a sidecar stands in for a server.
type Listener struct {
	// Address is for a worker that has none of its own. Its path is also that of a worker whose address has none.
	Address
	// LogsIn is set where the sidecar logs in for its worker.
	LogsIn bool
	// Prefix is the path under which the server is reached. The sidecar adds it to every request.
	Prefix string
}

// For returns what a worker gets in place of its own address. Database, virtual host and options stay, and so does the login
// unless the sidecar logs in.
func (l Listener) For(own Address) string {
	to := l.Address
	if strings.EqualFold(own.Scheme, CeleryCouchDB) {
		to.Scheme = own.Scheme
	}
	if !l.LogsIn {
		to.Login = own.Login
	}
	path := own.Path
	if prefix := strings.TrimSuffix(l.Prefix, "/"); strings.HasPrefix(path+"/", prefix+"/") {
		path = path[len(prefix):]
	}
	if len(path) > 1 || to.Path == "" {
		to.Path = path
	}
	to.Options = own.Options
	return to.String()
}
