package config

import (
	"errors"
	"net/url"
	"slices"
	"strings"
)

// Reasons why an address is refused. No message repeats the address, since it may hold a password.
var (
	errURL      = errors.New("must be an address such as scheme://host:port")
	errPassword = errors.New("has a character such as #, /, ? or @ in its user name or password, where an address gives it another meaning: percent-encode it")
)

// parseAddress parses a URL. It refuses a password with an unescaped "#", "/" or "?": that
// character would end the host part early, so the sidecar would contact the wrong host and show
// part of the password.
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

// hostMisplaced reports whether the real host seems to follow the part that url.Parse took for the
// host. An "@" in the path alone is no sign of that: a virtual host may be named "team@prod".
func hostMisplaced(u *url.URL) bool {
	_, behind, found := strings.Cut(u.EscapedPath(), "@")
	return u.Fragment != "" || strings.Contains(u.RawQuery, "@") || found && strings.ContainsAny(behind, "/:")
}

// urlOptions lists the query options that each URL setting allows. Other options are refused, because
// they have no effect and somebody may rely on them.
var urlOptions = map[string][]string{
	"VALKEY_URL":   {"master_set", "cluster", "addr", "protocol", "dial_timeout"},
	"COUCHDB_URL":  nil,
	"AMQP_URL":     nil,
	"REGISTRY_URL": nil,
	"API_URL":      nil,
}

// skipVerify is an option of the lease store's URL that has no effect, since every certificate is verified. Earlier releases accept it,
// so refusing it would stop a sidecar that works.
const skipVerify = "skip_verify"

// HasSkipVerify reports whether the lease store's URL has the option skip_verify.
func (c *Config) HasSkipVerify() bool {
	return c.ValkeyURL.u != nil && c.ValkeyURL.u.Query().Has(skipVerify)
}

// checkOptions refuses options of addresses that have no effect.
func checkOptions(name string, u *url.URL, report func(name, format string, args ...any)) {
	known, isURL := urlOptions[name]
	if u == nil || !isURL {
		return
	}
	for option := range u.Query() {
		switch {
		case slices.Contains(known, option), name == "VALKEY_URL" && option == skipVerify:
		case len(known) == 0:
			report(Prefix+name, "has the option %q, which has no effect here; remove everything after the question mark", option)
		default:
			report(Prefix+name, "has the option %q, which has no effect here; known are %s", option, strings.Join(known, ", "))
		}
	}
	if number := strings.Trim(u.Path, "/"); name == "VALKEY_URL" && u.Scheme != "unix" && number != "" && number != "0" {
		report(Prefix+name, "names a database number; leases are in database 0, and %sNAMESPACE separates deployments", Prefix)
	}
}
