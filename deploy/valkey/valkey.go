// Package valkey gives the shipped files of Valkey to `fencerider setup`.
package valkey

import _ "embed" // for the files

// Conf is valkey.conf, with the settings of a lease store.
//
//go:embed valkey.conf
var Conf string

// Users is users.acl, with a placeholder for the hash of the sidecars' password.
//
//go:embed users.acl
var Users string
