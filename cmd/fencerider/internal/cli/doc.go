// Package cli implements the fencerider commands, including their flags, help texts and output.
// [Main] runs the command given on the command line. The command tree is built in root.go.
package cli
