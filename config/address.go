package config

import (
	"errors"
	"net/url"
	"slices"
	"strings"
)

// These errors explain why a URL is invalid. They never include the URL, because it may contain a
// password.
var (
	errURL      = errors.New("must be a URL such as scheme://host:port")
	errPassword = errors.New("has a reserved character such as #, /, ? or @ in its username or password; percent-encode it")
)

// parseAddress parses a URL. It refuses a password that contains an unescaped "#", "/" or "?". Such
// a character would end the host part early, so the sidecar would connect to the wrong host and
// print part of the password.
func parseAddress(text string) (*url.URL, error) {
	scheme, rest, found := strings.Cut(text, "://")
	if !found || scheme == "" {
		return nil, errURL
	}
	u, err := url.Parse(text)
	end := strings.IndexAny(rest, "/?#")
	if end >= 0 && strings.Contains(rest[end:], "@") && (err != nil || hostMisplaced(u)) {
		return nil, errPassword
	}
	switch {
	case err != nil && strings.Contains(rest, "@"):
		return nil, errPassword
	case err != nil:
		return nil, errURL
	}
	return u, nil
}

// hostMisplaced reports whether url.Parse seems to have mistaken part of the credentials for the
// host, so that the real host comes later in the URL. An "@" in the path isn't enough evidence,
// because a virtual host may be named "team@prod".
func hostMisplaced(u *url.URL) bool {
	_, behind, found := strings.Cut(u.EscapedPath(), "@")
	return u.Fragment != "" || strings.Contains(u.RawQuery, "@") || found && strings.ContainsAny(behind, "/:")
}

// urlOptions lists the query parameters that each URL setting allows. Any other parameter is an
// error, because it would have no effect and a user might rely on it.
var urlOptions = map[string][]string{
	"VALKEY_URL":   {"master_set", "cluster", "addr", "protocol", "dial_timeout"},
	"COUCHDB_URL":  nil,
	"AMQP_URL":     nil,
	"REGISTRY_URL": nil,
	"API_URL":      nil,
}

// skipVerify is a VALKEY_URL query parameter that has no effect, because certificates are always
// verified. It is still accepted because earlier releases accepted it, and refusing it would break
// working deployments.
const skipVerify = "skip_verify"

// HasSkipVerify reports whether VALKEY_URL contains the skip_verify query parameter.
func (c *Config) HasSkipVerify() bool {
	return c.ValkeyURL.u != nil && c.ValkeyURL.u.Query().Has(skipVerify)
}

// checkOptions reports unsupported query parameters in a URL setting, and a database number other
// than 0 in VALKEY_URL.
func checkOptions(name string, u *url.URL, report func(name, format string, args ...any)) {
	known, isURL := urlOptions[name]
	if u == nil || !isURL {
		return
	}
	for option := range u.Query() {
		switch {
		case slices.Contains(known, option), name == "VALKEY_URL" && option == skipVerify:
		case len(known) == 0:
			report(Prefix+name, "has the unsupported query parameter %q; remove the question mark and everything after it", option)
		default:
			report(Prefix+name, "has the unsupported query parameter %q; the supported parameters are %s",
				option, strings.Join(known, ", "))
		}
	}
	if number := strings.Trim(u.Path, "/"); name == "VALKEY_URL" && u.Scheme != "unix" && number != "" && number != "0" {
		report(Prefix+name, "selects a database other than 0, which is not supported; "+
			"remove the number, and use %sNAMESPACE to separate deployments", Prefix)
	}
}
