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

// defaultSocketDir is the default socket directory, which the container image or the systemd unit
// provides.
const defaultSocketDir = "/run/fencerider"

// checkStart reports problems with files, directories and ports that would prevent a sidecar from
// starting as the current user. It doesn't create anything.
func checkStart(c *config.Config) []doctor.Finding {
	var out []doctor.Finding
	fail := func(check string, err error) {
		if err == nil {
			return
		}
		for line := range strings.Lines(err.Error()) {
			out = append(out, doctor.Finding{Check: check, State: doctor.Failed, Found: strings.TrimSpace(line)})
		}
		out[len(out)-1].Do = "fix this problem; it prevents the sidecar from starting"
	}
	// own runs a check on a file. If another user owns the file, the sidecar probably runs as that
	// user, so own reports the file as not checked.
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
				Do: "to run a sidecar as this user, choose a writable directory with " + f.setting,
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

// checkWritable returns an error if the current user can neither write to the directory nor create
// it.
func (f runtimeDir) checkWritable() error {
	path := f.path
	for !exists(path) && path != filepath.Dir(path) {
		path = filepath.Dir(path)
	}
	if err := unix.Access(path+"/", unix.W_OK|unix.X_OK); err != nil {
		return fmt.Errorf("%s: this user cannot write to %s: %w", f.setting, path, err)
	}
	return nil
}

// checkPrivateFile returns an error if the sidecar couldn't use path for a private file. An
// existing file must be a regular file that only its owner can access. If the file doesn't exist,
// its directory must be writable.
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

// CheckFiles validates the policy file and the workers file in the same way as a starting sidecar.
// It skips missing files, because they may exist only on the sidecar's machine.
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
