// Package manual runs the commands and examples of the manual as they are printed.
package manual
