// Package config reads the configuration: environment variables with the prefix
// FENCERIDER_, secrets also from files.
//
// This package may change with any version: other programs must not import it.
//
// It owns the names, defaults, units and ranges of all settings; the table in
// docs/settings.md is generated from the same struct. It must never show a secret: the
// type [Secret] hides itself in every form, and URLs are shown without their password.
//
// An unknown name is an error that suggests the nearest known one, because somebody
// may rely on a setting that is silently ignored.
// The exceptions are FENCERIDER_TEST_*, the variables that exec gives its worker, and those that Kubernetes adds for a Service.
// All problems are reported at once.
//
// # Env files
//
//	line                        value
//	A=b c                       b c
//	export A = b c  # comment   b c
//	A='b # ${C}'                exactly what is between the quotes
//	A="${HOME}/b", A=${C:-b}    expanded; a missing variable without a default is an error
//	A=pa$word                   pa$word; an error if a variable "word" is set
package config
