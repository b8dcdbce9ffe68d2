// Package clients runs real client libraries, on their default settings, through the sidecar.
package clients
