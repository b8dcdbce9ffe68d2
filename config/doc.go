// Package config loads the configuration from environment variables with the prefix FENCERIDER_.
// Secrets can also be read from files.
//
// This package may change with any version: other programs must not import it.
//
// The struct tags of [Config] define the name, default, unit and range of every setting. The tables
// in docs/settings.md are generated from those tags.
//
// The package must never print a secret. The type [Secret] is redacted in every output format, and
// URLs are printed without their password.
//
// An unknown FENCERIDER_ variable is an error, because a user might otherwise rely on a setting
// that is silently ignored. The error suggests the closest known name. Three groups of variables
// are exempt: FENCERIDER_TEST_*, those that `fencerider exec` sets for its worker, and those that
// Kubernetes adds for a Service. All problems are reported together in one error.
//
// # Env files
//
//	line                        value
//	A=b c                       b c
//	export A = b c  # comment   b c
//	A='b # ${C}'                exactly what is between the quotes
//	A="${HOME}/b", A=${C:-b}    expanded; an unset variable without a default is an error
//	A=pa$word                   pa$word; an error if a variable "word" is set
package config
