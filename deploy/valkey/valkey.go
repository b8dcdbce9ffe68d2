// Package valkey embeds our Valkey configuration files, for use by `fencerider setup`.
package valkey

import _ "embed" // for go:embed

// Conf is the content of valkey.conf, which has the settings that Valkey needs as a lease store.
//
//go:embed valkey.conf
var Conf string

// Users is the content of the ACL file users.acl, with a placeholder for the hash of the sidecars'
// password.
//
//go:embed users.acl
var Users string
