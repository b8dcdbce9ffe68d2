// Package control defines the messages of a sidecar's control socket and event socket, and provides
// a client for the control socket. The sidecar and the CLI commands share these types. The messages
// of the lease API are defined in package api.
//
// A command may talk to a sidecar from an earlier release. Fields must therefore never be renamed
// or change their type, and the zero value of a new field must describe how earlier sidecars
// behave.
package control
