package config

import (
	"net"
	"net/netip"
	"net/url"
	"reflect"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"
)

// schemes lists the allowed schemes for each URL setting.
var schemes = map[string][]string{
	"VALKEY_URL": {"valkey", "valkeys", "redis", "rediss", "unix"}, "COUCHDB_URL": {"http", "https"}, "AMQP_URL": {"amqp", "amqps"},
	"API_URL": {"http", "https"}, "REGISTRY_URL": {"http", "https"}, "OTLP_ENDPOINT": {"http", "https"},
}

// check validates the range of each setting, and checks that the settings are consistent with each
// other.
func check(c *Config, requireAll bool, report func(name, format string, args ...any)) {
	v := reflect.ValueOf(*c)
	for _, f := range fields() {
		value := v.Field(f.index)
		if requireAll && f.required && value.IsZero() {
			report(f.name, "is not set, but is required")
		}
		if problem := f.choiceProblem(value); problem != "" {
			report(f.name, "%s", problem)
		}
		if f.min == "" {
			continue
		}
		if value.CanFloat() {
			if x := value.Float(); !(x >= decimal(f.min) && x <= decimal(f.max)) {
				report(f.name, "must be between %s and %s", f.min, f.max)
			}
			continue
		}
		var n, low, high int64
		if value.Type() == reflect.TypeFor[time.Duration]() {
			n, low, high = value.Int(), int64(duration(f.min)), int64(duration(f.max))
		} else {
			n, low, high = value.Int(), number(f.min), number(f.max)
		}
		if n < low || n > high {
			report(f.name, "must be between %s and %s", f.min, f.max)
		}
	}
	p := Prefix
	if requireAll && c.CouchDBURL.u == nil && c.AMQPURL.u == nil {
		report(p+"COUCHDB_URL", "is not set, and neither is %sAMQP_URL, so there is no server to proxy; set at least one of them", p)
	}
	for name, u := range map[string]URL{
		"VALKEY_URL": c.ValkeyURL, "COUCHDB_URL": c.CouchDBURL, "AMQP_URL": c.AMQPURL,
		"API_URL": c.APIURL, "REGISTRY_URL": c.RegistryURL, "OTLP_ENDPOINT": c.OTLPEndpoint,
	} {
		if u.u != nil && !slices.Contains(schemes[name], u.u.Scheme) {
			report(p+name, "has the unsupported scheme %q; the supported schemes are %s", u.u.Scheme, strings.Join(schemes[name], ", "))
		}
		checkOptions(name, u.u, report)
	}
	if c.WorkersFile != "" && c.WorkerPassword.Reveal() != "" {
		report(p+"WORKERS_FILE", "can't be combined with %sWORKER_PASSWORD, "+
			"because the file gives each worker its own token; unset one of them", p)
	}
	if c.WorkersFile != "" && c.WorkerUID != 0 {
		report(p+"WORKERS_FILE", "can't be combined with %sWORKER_UID; set each worker's uid in the file instead", p)
	}
	checkRegistry(c, requireAll, report)
	checkAPI(c, requireAll, report)
	if _, err := strconv.ParseUint(c.SocketMode, 8, 9); err != nil {
		report(p+"SOCKET_MODE", "must be an octal mode such as 0600")
	}
	checkListeners(c, report)
	checkLogin(c, requireAll, report)
	if c.TTLDefault <= c.TTLMin {
		report(p+"TTL_DEFAULT", "must be longer than %sTTL_MIN", p)
	}
	if c.TTLMax < c.TTLDefault {
		report(p+"TTL_MAX", "must not be shorter than %sTTL_DEFAULT", p)
	}
	if c.MaxLifetimeCeiling < c.MaxLifetimeDefault {
		report(p+"MAX_LIFETIME_CEILING", "must not be shorter than %sMAX_LIFETIME_DEFAULT", p)
	}
	if c.LeaseTTL > c.TTLMax {
		report(p+"LEASE_TTL", "must not be longer than %sTTL_MAX", p)
	}
	if c.LeaseTTL != 0 && c.LeaseTTL <= c.TTLMin {
		report(p+"LEASE_TTL", "must be longer than %sTTL_MIN", p)
	}
	if c.LeaseMaxLifetime > c.MaxLifetimeCeiling {
		report(p+"LEASE_MAX_LIFETIME", "must not be longer than %sMAX_LIFETIME_CEILING", p)
	}
	resolveJobTimeout(c, report)
	if c.JobTimeout <= c.TTLMin {
		report(c.JobTimeoutName(), "must be longer than %sTTL_MIN", p)
	}
	if c.DrainTimeout > c.ShutdownTimeout {
		report(p+"DRAIN_TIMEOUT", "must not be longer than %sSHUTDOWN_TIMEOUT", p)
	}
	if c.DeadlineCeiling < c.Deadline {
		report(p+"DEADLINE_CEILING", "must not be shorter than %sDEADLINE_DEFAULT", p)
	}
	hasCertificates := c.ValkeyCAFile != "" || c.ValkeyCertFile != ""
	if u := c.ValkeyURL.u; hasCertificates && u != nil && u.Scheme != "valkeys" && u.Scheme != "rediss" {
		report(p+"VALKEY_CA_FILE", "a CA file or client certificate is set, but %sVALKEY_URL doesn't use TLS; "+
			"change its scheme to valkeys://", p)
	}
}

// checkListeners validates the listen addresses. A non-loopback address is allowed only if the
// listener is included in FENCERIDER_EXPOSE.
func checkListeners(c *Config, report func(name, format string, args ...any)) {
	p := Prefix
	listeners := [...]struct{ name, setting, addr string }{
		{"couch", "COUCH_LISTEN", c.CouchListen}, {"amqp", "AMQP_LISTEN", c.AMQPListen}, {"admin", "ADMIN_LISTEN", c.AdminListen},
	}
	for _, l := range listeners {
		host, _, err := net.SplitHostPort(l.addr)
		switch {
		case l.name == "admin" && l.addr == "off":
		case err != nil:
			report(p+l.setting, "must be an address such as 127.0.0.1:5984")
		case !IsLoopback(host) && !slices.Contains(c.Expose, l.name):
			report(p+l.setting, "is not a loopback address, so other hosts can connect to it; "+
				"if that is intended, add %s to %sEXPOSE", l.name, p)
		}
	}
}

// checkLogin validates the settings that let the sidecar authenticate to CouchDB and RabbitMQ on
// behalf of its workers.
func checkLogin(c *Config, requireAll bool, report func(name, format string, args ...any)) {
	p := Prefix
	sidecarLogsIn := false
	for _, l := range [...]struct {
		setting, login, urlName, listener string
		url                               URL
		password                          Secret
	}{
		{"COUCH_LOGIN", c.CouchLogin, "COUCHDB_URL", "couch", c.CouchDBURL, c.CouchDBPassword},
		{"AMQP_LOGIN", c.AMQPLogin, "AMQP_URL", "amqp", c.AMQPURL, c.AMQPPassword},
	} {
		if l.login != "sidecar" {
			continue
		}
		sidecarLogsIn = true
		switch u := l.url.u; {
		case u == nil && requireAll:
			report(p+l.setting, "is set to sidecar, but %s%s is not set", p, l.urlName)
		case u != nil && !hasCredentials(u, l.password):
			report(p+l.setting, "is set to sidecar, but %s%s is missing the username or password", p, l.urlName)
		}
		if slices.Contains(c.Expose, l.listener) && c.WorkerPassword.Reveal() == "" && c.WorkersFile == "" {
			report(p+l.setting, "is set to sidecar and the listener is exposed, so anyone could use the sidecar's credentials; "+
				"set %sWORKER_PASSWORD or %sWORKERS_FILE", p, p)
		}
	}
	if c.WorkerPassword.Reveal() != "" && !sidecarLogsIn {
		report(p+"WORKER_PASSWORD", "has no effect unless %sCOUCH_LOGIN or %sAMQP_LOGIN is set to sidecar", p, p)
	}
}

// hasCredentials reports whether u contains a username, and a password is available either in u or
// in the separate password setting.
func hasCredentials(u *url.URL, password Secret) bool {
	if u.User == nil || u.User.Username() == "" {
		return false
	}
	_, has := u.User.Password()
	return has || password.Reveal() != ""
}

// checkRegistry validates the settings of the registry.
func checkRegistry(c *Config, requireAll bool, report func(name, format string, args ...any)) {
	p := Prefix
	switch {
	case requireAll && c.Registry == "couchdb" && c.RegistryURL.u == nil && c.CouchDBURL.u == nil:
		report(p+"REGISTRY", "is couchdb, but neither %sREGISTRY_URL nor %sCOUCHDB_URL is set; "+
			"set one of them, or choose off or trust-store to run without a registry", p, p)
	case c.Registry != "couchdb" && (c.RegistryURL.u != nil || c.RegistryCAFile != ""):
		report(p+"REGISTRY_URL", "this setting and %sREGISTRY_CA_FILE must be unset when %sREGISTRY is %s", p, p, c.Registry)
	}
	if !databaseName.MatchString(c.RegistryDatabase) {
		report(p+"REGISTRY_DATABASE", "must be a valid CouchDB database name")
	}
}

// databaseName matches the database names that CouchDB allows.
var databaseName = regexp.MustCompile(`^[a-z][a-z0-9_$()+/-]{0,237}$`)

// checkAPI validates the settings for the lease API, TLS certificates, cluster nodes and the audit
// database.
func checkAPI(c *Config, requireAll bool, report func(name, format string, args ...any)) {
	p := Prefix
	if c.APIKeysFile != "" && c.APIKeys.Reveal() != "" {
		report(p+"API_KEYS", "can't be combined with %sAPI_KEYS_FILE; set only one of them", p)
	}
	if c.HasAPIKeys() != (c.APIPepper.Reveal() != "") {
		report(p+"API_KEYS_FILE", "must be set together with %sAPI_PEPPER, but only one of them is set", p)
	}
	for _, pair := range [...]struct{ cert, key, certName, keyName string }{
		{c.APICertFile, c.APIKeyFile, "API_TLS_CERT_FILE", "API_TLS_KEY_FILE"}, {c.AMQPCertFile, c.AMQPKeyFile, "AMQP_CERT_FILE", "AMQP_KEY_FILE"},
		{c.ValkeyCertFile, c.ValkeyKeyFile, "VALKEY_CERT_FILE", "VALKEY_KEY_FILE"},
		{c.AMQPListenCert, c.AMQPListenKey, "AMQP_LISTEN_CERT_FILE", "AMQP_LISTEN_KEY_FILE"},
		{c.CouchListenCert, c.CouchListenKey, "COUCH_LISTEN_CERT_FILE", "COUCH_LISTEN_KEY_FILE"},
	} {
		if (pair.cert == "") != (pair.key == "") {
			report(p+pair.certName, "must be set together with %s%s, but only one of them is set", p, pair.keyName)
		}
	}
	for _, list := range [...]struct {
		name, url, example string
		of                 URL
		hosts              []string
	}{
		{"COUCHDB_HOSTS", "COUCHDB_URL", "couch-1:5984", c.CouchDBURL, c.CouchDBHosts},
		{"AMQP_HOSTS", "AMQP_URL", "rabbit-1:5672", c.AMQPURL, c.AMQPHosts},
	} {
		if len(list.hosts) > 0 && requireAll && list.of.u == nil {
			report(p+list.name, "requires %s%s, which provides the scheme and the path", p, list.url)
		}
		for _, host := range list.hosts {
			if _, _, err := net.SplitHostPort(host); err != nil {
				report(p+list.name, "must be a comma-separated list of addresses such as %s", list.example)
				break
			}
		}
	}
	if u := c.CouchDBURL.u; u != nil && u.Scheme != "https" && c.CouchDBCAFile != "" {
		report(p+"COUCHDB_CA_FILE", "is set, but %sCOUCHDB_URL doesn't use TLS; change its scheme to https://", p)
	}
	if u := c.AMQPURL.u; u != nil && u.Scheme != "amqps" && (c.AMQPCAFile != "" || c.AMQPCertFile != "") {
		report(p+"AMQP_CA_FILE", "a CA file or client certificate is set, but %sAMQP_URL doesn't use TLS; change its scheme to amqps://", p)
	}
	if c.APIListen != "off" {
		if !c.HasAPIKeys() {
			report(p+"API_LISTEN", "requires %sAPI_KEYS_FILE, because clients can't authenticate without API keys", p)
		}
		host, _, err := net.SplitHostPort(c.APIListen)
		switch {
		case err != nil:
			report(p+"API_LISTEN", "must be an address such as 127.0.0.1:9443, or off")
		case c.APICertFile == "" && !IsLoopback(host):
			report(p+"API_LISTEN", "is not a loopback address, so it requires %sAPI_TLS_CERT_FILE; "+
				"otherwise API keys would be sent over the network unencrypted", p)
		}
	}
	if requireAll && c.AuditDatabase != "" && c.CouchDBURL.u == nil {
		report(p+"AUDIT_DATABASE", "requires %sCOUCHDB_URL, which is not set", p)
	}
}

// IsLoopback reports whether host is "localhost" or a loopback IP address.
func IsLoopback(host string) bool {
	a, err := netip.ParseAddr(host)
	return strings.EqualFold(host, "localhost") || err == nil && a.IsLoopback()
}
