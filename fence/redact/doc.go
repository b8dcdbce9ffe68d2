// Package redact masks secrets in text that comes from workers, jobs and operators, before the
// sidecar stores, logs or shows that text.
//
// Masking is a best effort that recognizes a secret by its form: the credentials of an address,
// each value of a query, what a parser quotes as an invalid port or header, the value of a name such
// as password, and the token in the path of a webhook. Where a secret and a harmless word look
// alike, both are masked. Host names stay visible.
//
// No rule finds a secret in the path of any other URL, in an unknown flag, or in bare text, as in
// "cannot log in with hunter2".
//
// This package may change with any version: other programs must not import it.
package redact
