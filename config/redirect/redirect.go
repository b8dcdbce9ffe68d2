// Package redirect rewrites a worker's CouchDB and RabbitMQ URLs to point to its sidecar. The dev,
// exec, follow and inject commands all use it, so a worker reaches the same database and virtual
// host whichever command starts it.
//
// This package may change with any version: other programs must not import it.
//
// URLs are parsed with a regular expression, because net/url refuses Kubernetes variable references
// such as $(HOST).
package redirect

import (
	"regexp"
	"strings"
)

// addressPattern captures the scheme, credentials, host, path and query of the first URL in a list.
var addressPattern = regexp.MustCompile(`^(\w+)://([^/\s]*@|[^/:\s]*:\d*[^/\d\s][^@\s]*@)?([^/?;\s]*)([^?;\s]*)([^;\s]*)\S*$`)

// Address is a URL split into its parts. The parts are kept exactly as written, without decoding.
type Address struct {
	Scheme string
	// Userinfo includes the trailing "@", and Options (the query string) includes the leading "?".
	Userinfo, Host, Path, Options string
}

// Parse splits a URL into its parts. If text is a list of URLs, which Celery allows, Parse uses the
// first one.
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

// Listener describes the sidecar endpoint that a worker should use instead of connecting to a
// server directly.
type Listener struct {
	// Address is the listener's URL, which is used as is if the worker has no URL configured. Its
	// path is also the default if the worker's URL has no path.
	Address
	// LogsIn is set if the sidecar authenticates to the server on behalf of the worker.
	LogsIn bool
	// Prefix is the base path of the server's URL. The sidecar prepends it to every request, so it
	// must be removed from the worker's URL.
	Prefix string
}

// Rewrite returns the worker's URL own, changed to point to the listener. It preserves the database
// or virtual host and the query string. It also preserves the credentials, unless the sidecar
// authenticates on behalf of the worker.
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
