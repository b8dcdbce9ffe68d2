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

// addressPattern finds scheme, login, host, path and options of the first address of a list.
var addressPattern = regexp.MustCompile(`^(\w+)://([^/\s]*@|[^/:\s]*:\d*[^/\d\s][^@\s]*@)?([^/?;\s]*)([^?;\s]*)([^;\s]*)\S*$`)

// Address is a URL in its parts, each as it was written.
type Address struct {
	Scheme string
	// Userinfo ends with its @, and Options begin with their question mark.
	Userinfo, Host, Path, Options string
}

// Parse reads an address. From a list of addresses, as Celery allows, it takes the first.
func Parse(text string) (Address, bool) {
	first := Split(strings.TrimSpace(text))[0]
	m := addressPattern.FindStringSubmatch(strings.TrimRight(first, ",; \t\r\n"))
	if m == nil {
		return Address{}, false
	}
	return Address{Scheme: m[1], Userinfo: m[2], Host: m[3], Path: m[4], Options: m[5]}, true
}

// String returns the address as a URL.
func (a Address) String() string { return a.Scheme + "://" + a.Userinfo + a.Host + a.Path + a.Options }

// Listener is the sidecar's address that replaces the address of a server.
type Listener struct {
	// Address is given to a worker without an address of its own. Its path is the default for a worker's address without a
	// path.
	Address
	// LogsIn is set if the sidecar logs in for its worker.
	LogsIn bool
	// Prefix is the path under which the server is reached. The sidecar adds it to every request.
	Prefix string
}

// Rewrite returns the address that replaces a worker's own. It keeps the database, the virtual host and the options, and also
// the credentials unless the sidecar logs in.
func (l Listener) Rewrite(own Address) string {
	to := l.Address
	if strings.EqualFold(own.Scheme, CeleryCouchDB) {
		to.Scheme = own.Scheme
	}
	if !l.LogsIn {
		to.Userinfo = own.Userinfo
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
