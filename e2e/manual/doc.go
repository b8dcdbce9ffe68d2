// Package manual tests the user documentation by running its commands and examples exactly as they
// are printed.
package manual
