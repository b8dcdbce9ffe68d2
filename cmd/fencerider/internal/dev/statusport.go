package dev

import (
	"net"
	"os"
	"path/filepath"
)

// anyPort is an address of this machine whose port the kernel chooses.
const anyPort = "127.0.0.1:0"

// StatusAddress returns a free address for the status page of the run in a directory. That is the address of the directory's
// last run, if possible, so that an open page keeps working.
func StatusAddress(dir string) string {
	path := filepath.Join(dir, "status-port")
	last, _ := os.ReadFile(path) // the first run has none
	for _, address := range []string{net.JoinHostPort("127.0.0.1", string(last)), anyPort} {
		if l, err := net.Listen("tcp", address); err == nil {
			_ = l.Close()
			_, port, _ := net.SplitHostPort(l.Addr().String())
			_ = os.WriteFile(path, []byte(port), 0o600) // otherwise the next run has another port
			return l.Addr().String()
		}
	}
	return anyPort
}
