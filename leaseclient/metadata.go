package leaseclient

import (
	"bytes"
	"encoding/json"
	"fmt"
	"regexp"
	"strings"
	"unicode"
	"unicode/utf8"
)

// secretKey matches metadata field names that suggest a credential, such as "password".
var secretKey = regexp.MustCompile(`(?i)(pass(word|wd|phrase)?$|secret|token$|api[_-]?key|authorization|credential|` +
	`private[_-]?key|bearer|cookie|connection[_-]?string|dsn$)`)

// databasePorts are the usual ports of SQL Server, Oracle, MySQL, PostgreSQL, RabbitMQ, CouchDB, Valkey and MongoDB.
const databasePorts = "1433|1521|3306|5432|6432|5671|5672|5984|6984|6379|27017"

// secretValue matches strings that look like credentials: Bearer and Basic authorization values,
// Fencerider API keys, private keys, JWTs, API keys of popular services, and URLs that contain a
// password.
var secretValue = regexp.MustCompile(strings.Join([]string{
	`(?i:\b(bearer|basic)\s+[A-Za-z0-9._~+/-]{8,})`,
	`\bstar_sk_v[0-9]+_`,
	`-----BEGIN [A-Z0-9 ]*PRIVATE KEY-----`,
	`\beyJ[A-Za-z0-9_-]{8,}\.eyJ[A-Za-z0-9_-]{8,}\.`,
	`\b(AKIA|ASIA)[A-Z0-9]{16}\b`,
	`\bgh[pousr]_[A-Za-z0-9]{20,}`,
	`\bxox[abprs]-[A-Za-z0-9-]{10,}`,
	`\bsk-[A-Za-z0-9_-]{20,}`,
	`[A-Za-z][A-Za-z0-9+.-]*://[^/\s:@]*:[^/\s@]+@`,
	// Match database addresses that have a password but no scheme: "user:password@tcp(host)/db",
	// "user:password@/db" and "user:password@host:5432/db". The last form requires a well-known
	// database port, to avoid matching addresses such as "sip:alice@pbx:5060/x".
	`(^|[\s="'])[\w.-]*:[^\s/]\S*@((tcp[46]?|unix|cloudsql)\(|\([\w.-]+:[0-9]+\)/|/\w+($|\?)|[\w.-]+:(` + databasePorts + `)/)`,
	// Match key=value connection strings for databases and queues, such as "Server=a;Password=b".
	`(?i:\b(password|passwd|pwd|(account|access|shared|sas)_?(access_?)?key|client_?secret|secret)\s*=\s*[^\s;]+)`,
}, "|"))

// EncodeMetadata validates a lease's metadata and encodes it as JSON with sorted keys. On failure,
// the error is an [*InvalidError] for the field "metadata".
func EncodeMetadata(m map[string]any) (string, error) {
	if len(m) == 0 {
		return "{}", nil
	}
	if len(m) > MaxMetadataKeys {
		return "", &InvalidError{Field: "metadata", Reason: fmt.Sprintf("must not have more than %d fields", MaxMetadataKeys)}
	}
	if reason := checkMetadata(m, 1); reason != "" {
		return "", &InvalidError{Field: "metadata", Reason: reason}
	}
	var b bytes.Buffer
	enc := json.NewEncoder(&b)
	enc.SetEscapeHTML(false)
	if err := enc.Encode(m); err != nil {
		return "", &InvalidError{Field: "metadata", Reason: "cannot be encoded as JSON"}
	}
	s := strings.TrimSuffix(b.String(), "\n")
	if len(s) > MaxMetadataBytes {
		return "", &InvalidError{Field: "metadata", Reason: fmt.Sprintf("must not exceed %d bytes when encoded as JSON", MaxMetadataBytes)}
	}
	return s, nil
}

// checkMetadata recursively validates a metadata value. It returns the reason why the value is
// invalid, or "" if the value is valid.
func checkMetadata(v any, depth int) string {
	switch v.(type) {
	case map[string]any, []any:
		if depth > MaxMetadataDepth {
			return fmt.Sprintf("must not be nested deeper than %d levels", MaxMetadataDepth)
		}
	}
	switch v := v.(type) {
	case map[string]any:
		for k, e := range v {
			if k == "" || len(k) > MaxIdentifierBytes || !utf8.ValidString(k) || strings.ContainsFunc(k, unicode.IsControl) {
				return "has a field whose name is empty, too long or not printable"
			}
			if secretKey.MatchString(k) {
				return "must not contain secrets, but has a field whose name suggests a credential"
			}
			if s := checkMetadata(e, depth+1); s != "" {
				return s
			}
		}
	case []any:
		for _, e := range v {
			if s := checkMetadata(e, depth+1); s != "" {
				return s
			}
		}
	case string:
		if !utf8.ValidString(v) {
			return "contains a string that is not valid UTF-8"
		}
		if secretValue.MatchString(v) {
			return "must not contain secrets, but has a value that looks like a credential"
		}
	case nil, bool, float64, json.Number, int, int64:
	default:
		return "contains a value that cannot be encoded as JSON"
	}
	return ""
}
