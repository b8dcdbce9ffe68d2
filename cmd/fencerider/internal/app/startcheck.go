package app

import (
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"strings"

	"go.uber.org/zap"
	"golang.org/x/sys/unix"

	"github.com/starintel/fencerider/cmd/fencerider/internal/doctor"
	"github.com/starintel/fencerider/config"
	"github.com/starintel/fencerider/fence/atomicfile"
	"github.com/starintel/fencerider/proxy"
	"github.com/starintel/fencerider/proxy/apikey"
)

// defaultSocketDir is the folder that a container's image or a unit of systemd provides.
const defaultSocketDir = "/run/fencerider"

// checkStart finds the files, folders and ports that would keep a sidecar of this user from starting. It creates nothing.
func checkStart(c *config.Config) []doctor.Finding {
	var out []doctor.Finding
	fail := func(check string, err error) {
		if err == nil {
			return
		}
		for line := range strings.Lines(err.Error()) {
			out = append(out, doctor.Finding{Check: check, State: doctor.Failed, Found: strings.TrimSpace(line)})
		}
		out[len(out)-1].Do = "correct that: a sidecar does not start with it"
	}
	// own runs a check of a file, unless the file is that of a sidecar under another user.
	own := func(check, path string, problem func() error) {
		if info, err := os.Stat(path); err == nil && ownedByOtherUser(info) {
			out = append(out, doctor.Finding{
				Check: check, State: doctor.NotChecked, Found: path + " belongs to another user", Do: "run doctor as the sidecar's user",
			})
			return
		}
		fail(check, problem())
	}
	ws, err := readWorkers(c, zap.NewNop())
	fail("workers", err)
	if ws != nil {
		for _, where := range ws.IneffectivePatterns() {
			out = append(out, doctor.Finding{Check: "workers", State: doctor.Warning, Found: where, Do: "correct the pattern"})
		}
	}
	if c.HasAPIKeys() {
		own("api keys", c.APIKeysFile, func() error {
			_, err := apikey.NewVerifier(apiKeys(c), []byte(c.APIPepper.Reveal()))
			return err
		})
	}
	if c.AuditFile != "" {
		own("audit file", c.AuditFile, func() error { return checkPrivateFile(c.AuditFile) })
	}
	if path := statePath(c); path != "" && exists(path) {
		own("state file", path, func() error { return checkPrivateFile(path) })
	}
	fail("sockets", proxy.CheckSocketPath(filepath.Join(c.SocketDir, "control.sock")))
	for _, f := range runtimeDirs(c) {
		if err := f.checkOwner(); err != nil {
			fail("folders", err)
		} else if f.path != defaultSocketDir {
			own("folders", f.path, f.checkWritable)
		} else if !exists(f.path) && f.checkWritable() != nil {
			out = append(out, doctor.Finding{
				Check: "folders", State: doctor.NotChecked, Found: "this user cannot create " + f.path,
				Do: "for a sidecar of this user, set " + f.setting,
			})
		}
	}
	for _, address := range []string{c.CouchListen, c.AMQPListen, c.AdminListen, c.APIListen} {
		if _, port, err := net.SplitHostPort(address); err == nil {
			_, err = net.LookupPort("tcp", port)
			fail("listener "+address, err)
		}
	}
	return out
}

func exists(path string) bool {
	_, err := os.Stat(path)
	return !errors.Is(err, os.ErrNotExist)
}

// checkWritable returns an error if this user can neither write into the folder nor create it.
func (f runtimeDir) checkWritable() error {
	path := f.path
	for !exists(path) && path != filepath.Dir(path) {
		path = filepath.Dir(path)
	}
	if err := unix.Access(path+"/", unix.W_OK|unix.X_OK); err != nil {
		return fmt.Errorf("%s: this user cannot write into %s: %w", f.setting, path, err)
	}
	return nil
}

// checkPrivateFile returns an error if the sidecar can neither create a private file at the path, nor use the existing one.
func checkPrivateFile(path string) error {
	info, err := os.Stat(path)
	switch {
	case errors.Is(err, os.ErrNotExist):
		err = unix.Access(filepath.Dir(path), unix.W_OK|unix.X_OK)
	case err != nil:
		return err
	case !info.Mode().IsRegular():
		err = errors.New("it is not a regular file")
	default:
		err = atomicfile.CheckPrivate(info)
	}
	if err != nil {
		return fmt.Errorf("%s: %w", path, err)
	}
	return nil
}

// CheckFiles reads the policy and the workers file as a sidecar does. It skips a missing file, which may exist only on the
// sidecar's machine.
func CheckFiles(c *config.Config) error {
	if c.PolicyFile != "" && exists(c.PolicyFile) {
		if _, err := ReadPolicy(c.PolicyFile, c.OperationClasses); err != nil {
			return err
		}
	}
	if c.WorkersFile == "" || !exists(c.WorkersFile) {
		return nil
	}
	_, err := readWorkers(c, zap.NewNop())
	return err
}
