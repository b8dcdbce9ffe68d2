// Package clients tests the sidecar with real client libraries, using their default settings.
package clients
