package config

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"net/url"
	"os"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/caarlos0/env/v11"
)

// maxSecretFile is the maximum size in bytes of a file that contains a secret.
const maxSecretFile = 64 << 10

// field describes one setting, as defined by its struct tags in [Config].
type field struct {
	name, def, doc, min, max string
	// choices lists the allowed values of the setting. If it is nil, any value is allowed.
	choices        []string
	required, file bool
	// component is set if the value is part of a lock identity. Such values are converted to lower
	// case, because identities are lower case.
	component bool
	index     int
}

// fields returns a description of every setting, parsed from the struct tags of [Config].
func fields() []field {
	t := reflect.TypeFor[Config]()
	out := make([]field, 0, t.NumField())
	for i := range t.NumField() {
		if !t.Field(i).IsExported() {
			continue
		}
		g := t.Field(i).Tag
		f := field{
			name: Prefix + g.Get("env"), def: g.Get("default"), doc: g.Get("doc"), min: g.Get("min"), max: g.Get("max"),
			required: g.Get("need") == "yes", file: g.Get("file") == "yes", component: g.Get("component") == "yes", index: i,
		}
		if choices := g.Get("choice"); choices != "" {
			f.choices = strings.Split(choices, ",")
		}
		out = append(out, f)
	}
	return out
}

// Names returns the names of all configuration variables, including the _FILE variants of secrets.
func Names() []string {
	var out []string
	for _, f := range fields() {
		out = append(out, f.name)
		if f.file {
			out = append(out, f.name+"_FILE")
		}
	}
	return out
}

// isIgnored reports whether a FENCERIDER_ variable is allowed even though it isn't a setting. That
// applies to test variables, to the variables that `fencerider exec` sets for its worker, and to
// those that Kubernetes sets for a Service named fencerider.
func isIgnored(name string) bool {
	rest := strings.TrimPrefix(name, Prefix)
	return slices.Contains([]string{"LEASE_ID", "FENCING_TOKEN", "EVENTS_SOCKET", "RUN_BY", "PORT"}, rest) ||
		strings.HasPrefix(rest, "TEST_") || strings.HasPrefix(rest, "SERVICE_") || strings.HasPrefix(rest, "PORT_")
}

// Error lists all problems that were found in a configuration.
type Error struct {
	// Problems has one message per problem. Each message starts with the name of the variable or
	// env file.
	Problems []string
}

// Error returns the problems, one per line.
func (e *Error) Error() string { return strings.Join(e.Problems, "\n") }

// Load parses and validates the configuration in environ, which has the format of [os.Environ]. Any
// error is an [*Error].
func Load(environ []string) (*Config, error) { return load(environ, true) }

// LoadPartial is like [Load], but treats all settings as optional. It is meant for commands that
// need only some of the settings.
func LoadPartial(environ []string) (*Config, error) { return load(environ, false) }

// load parses and validates the settings in environ. If requireAll is set, every setting that a
// sidecar needs must be present.
func load(environ []string, requireAll bool) (*Config, error) {
	vars := make(map[string]string)
	var problems []string
	report := func(name, format string, args ...any) {
		problems = append(problems, name+": "+fmt.Sprintf(format, args...))
	}
	known := Names()
	for _, kv := range environ {
		name, value, _ := strings.Cut(kv, "=")
		if !strings.HasPrefix(name, Prefix) {
			continue
		}
		if !slices.Contains(known, name) {
			if isIgnored(name) || isServiceLink(name, value) {
				continue
			}
			if near := suggestSetting(name[:min(len(name), 128)], known); near != "" {
				report(name, "is not a setting; did you mean %s?", near)
			} else {
				report(name, "is not a setting; `fencerider config --table` lists them")
			}
			continue
		}
		// An empty variable is treated as unset, because templates commonly omit a setting that
		// way. The exception is an empty WORKER_PASSWORD, which is an error because it would
		// silently turn off authentication.
		if value == "" && name == Prefix+"WORKER_PASSWORD" {
			report(name, "is empty, which would let anyone connect without a password; if that is intended, unset the variable")
		}
		if value != "" {
			vars[name] = value
		}
	}
	for _, f := range fields() {
		if !f.file {
			continue
		}
		path, ok := vars[f.name+"_FILE"]
		if !ok {
			continue
		}
		delete(vars, f.name+"_FILE")
		if _, both := vars[f.name]; both {
			report(f.name, "can't be combined with %s_FILE; set only one of them", f.name)
			continue
		}
		secret, err := readSecret(cmp.Or(systemdCredentialPath(environ, path), path))
		if err != nil && isUnusedCredential(environ, vars, f.name) {
			continue
		}
		if err != nil {
			report(f.name+"_FILE", "%v", err)
			continue
		}
		vars[f.name] = secret
	}
	useCredentials(environ, vars)
	if err := loadKeysCredential(environ, vars); err != nil {
		report(Prefix+"API_KEYS_FILE", "%v", err)
	}
	for _, f := range fields() {
		if value, set := vars[f.name]; set {
			if !f.file && strings.Contains(value, "${") && !strings.Contains(value, "{any:") {
				report(f.name, "contains a ${...} placeholder that was not expanded")
				delete(vars, f.name)
				continue
			}
			vars[f.name] = f.normalize(value)
			if vars[f.name] == "" {
				delete(vars, f.name)
			}
		}
	}
	c := &Config{setVariables: slices.Sorted(maps.Keys(vars))}
	err := env.ParseWithOptions(c, env.Options{Environment: vars, Prefix: Prefix, DefaultValueTagName: "default"})
	if agg, ok := errors.AsType[env.AggregateError](err); ok {
		for _, e := range agg.Errors {
			report(nameOf(e), "%s", reasonOf(e))
		}
	} else if err != nil {
		report("environment", "cannot be read")
	}
	c.AuditDatabase = databaseOf(c.AuditDatabase)
	if len(problems) == 0 {
		check(c, requireAll, report)
	}
	if requireAll && vars[Prefix+"COUCHDB_URL"]+vars[Prefix+"AMQP_URL"] == "" {
		problems = append(problems, MissingPrefixHints(environ)...)
	}
	if len(problems) > 0 {
		slices.Sort(problems)
		return nil, &Error{Problems: problems}
	}
	return c, nil
}

// databaseOf returns the plain name of a database that may be written as a URL path. It trims
// surrounding slashes and decodes escapes such as %2F.
func databaseOf(path string) string {
	path = strings.Trim(path, "/")
	if name, err := url.PathUnescape(path); err == nil {
		return name
	}
	return path
}

// nameOf returns the name of the variable that caused a parse error in package env, or
// "environment" if the variable is unknown.
func nameOf(err error) string {
	if pe, ok := errors.AsType[env.ParseError](err); ok {
		if f, found := reflect.TypeFor[Config]().FieldByName(pe.Name); found {
			return Prefix + f.Tag.Get("env")
		}
	}
	return "environment"
}

// reasonOf turns a parse error into a message that describes the expected format. The message never
// includes the invalid value, which could be a secret.
func reasonOf(err error) string {
	pe, ok := errors.AsType[env.ParseError](err)
	if !ok {
		return "cannot be read"
	}
	switch pe.Type {
	case reflect.TypeFor[time.Duration]():
		return "must be a duration such as 500ms, 30s or 1h"
	case reflect.TypeFor[bool]():
		return "must be true or false"
	case reflect.TypeFor[URL]():
		if errors.Is(pe.Err, errPassword) {
			return errPassword.Error() + ", or move the password to the matching _PASSWORD or _PASSWORD_FILE variable"
		}
		return errURL.Error()
	}
	if strings.HasSuffix(nameOf(err), "_BYTES") {
		return "must be a number of bytes such as 65536, 500kB or 8MiB"
	}
	return "must be a number"
}

// readSecret reads a secret from a file and strips one trailing newline. It refuses a file that is
// accessible to other users, except for read access by the file's group.
func readSecret(path string) (string, error) {
	fi, err := os.Stat(path)
	if err != nil {
		return "", fmt.Errorf("cannot be read: %s", reason(err))
	}
	switch {
	case !fi.Mode().IsRegular():
		return "", errors.New("is not a regular file")
	case fi.Mode().Perm()&0o037 != 0:
		return "", fmt.Errorf("has mode %04o, which gives other users access; change the mode to 0600, 0400 or 0640", fi.Mode().Perm())
	case fi.Size() > maxSecretFile:
		return "", fmt.Errorf("is larger than the limit of %d bytes", maxSecretFile)
	}
	b, err := os.ReadFile(path)
	if err != nil {
		return "", fmt.Errorf("cannot be read: %s", reason(err))
	}
	s := strings.TrimSuffix(strings.TrimSuffix(string(b), "\n"), "\r")
	if s == "" {
		return "", errors.New("is empty")
	}
	return s, nil
}

// reason returns the cause of a file error without the path, because the caller's message already
// identifies the file.
func reason(err error) string {
	if pe, ok := errors.AsType[*os.PathError](err); ok {
		return pe.Err.Error()
	}
	return "unknown"
}

// duration, decimal and number parse the min and max struct tags. They panic on invalid input,
// because an invalid tag is a programming error.
func duration(s string) time.Duration {
	d, err := time.ParseDuration(s)
	if err != nil {
		panic("config: range of a setting: " + err.Error())
	}
	return d
}

func decimal(s string) float64 {
	n, err := strconv.ParseFloat(s, 64)
	if err != nil {
		panic("config: range of a setting: " + err.Error())
	}
	return n
}

func number(s string) int64 {
	n, err := strconv.ParseInt(s, 10, 64)
	if err != nil {
		panic("config: range of a setting: " + err.Error())
	}
	return n
}
