// Package redact masks secrets in text that comes from workers, jobs and operators, before the
// sidecar stores, logs or displays that text.
//
// Masking is best effort, and relies on patterns. It recognizes credentials in addresses, query
// values, text that a parser quotes as an invalid port or header, the values of fields with names
// such as "password", and tokens in webhook paths. If a harmless word can't be told apart from a
// secret, it is masked too. Host names remain visible.
//
// The package can't detect a secret in the path of any other URL, in an unknown command-line flag,
// or in free text such as "cannot log in with hunter2".
//
// This package may change with any version: other programs must not import it.
package redact
