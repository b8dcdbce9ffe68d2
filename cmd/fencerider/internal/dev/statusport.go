package dev

import (
	"net"
	"os"
	"path/filepath"
)

// anyPort is a loopback listen address that lets the kernel choose a free port.
const anyPort = "127.0.0.1:0"

// StatusAddress returns a free address for the status page of the dev session in dir. It reuses the
// port of the previous session in that directory if possible, so that an open browser tab keeps
// working.
func StatusAddress(dir string) string {
	path := filepath.Join(dir, "status-port")
	last, _ := os.ReadFile(path) // The file doesn't exist on first use.
	for _, address := range []string{net.JoinHostPort("127.0.0.1", string(last)), anyPort} {
		if l, err := net.Listen("tcp", address); err == nil {
			_ = l.Close()
			_, port, _ := net.SplitHostPort(l.Addr().String())
			_ = os.WriteFile(path, []byte(port), 0o600) // If this fails, the next session just uses another port.
			return l.Addr().String()
		}
	}
	return anyPort
}
