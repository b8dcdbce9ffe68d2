package systemd

import (
	"bufio"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

func TestMain(m *testing.M) { os.Exit(harness.Main(m)) }

const (
	// patience bounds each step in the virtual machine.
	patience = 5 * time.Minute
	// host is the address under which the virtual machine reaches 127.0.0.1 of this one.
	host = "10.0.2.2"
)

// emulators has the options of QEMU that differ by architecture.
var emulators = map[string]struct{ program, board, processor, console string }{
	"amd64": {"qemu-system-x86_64", "pc", "Nehalem", "ttyS0"},
	"arm64": {"qemu-system-aarch64", "virt", "cortex-a57", "ttyAMA0"},
}

// machine is a virtual machine, with a shell of root.
type machine struct {
	keyboard io.Writer
	screen   *os.File
	lines    *bufio.Scanner
}

// boot starts a machine that has the units, the binary and the worker.
func boot(t *testing.T) *machine {
	t.Helper()
	harness.SkipUnlessPrepared(t, "a virtual machine")
	emulator := emulators[runtime.GOARCH]
	leasetest.RequireTool(t, emulator.program, "--version")
	harness.MustRun(t, exec.Command("bash", "-ec", ". deploy/programs.sh; unpack_guest"))
	kernels, _ := filepath.Glob(".cache/guest/boot/vmlinuz-*")
	require.NotEmpty(t, kernels, "the kernels in .cache/guest")
	initramfs, console := filepath.Join(t.TempDir(), "initramfs"), filepath.Join(t.TempDir(), "console")
	harness.MustRun(t, exec.Command("e2e/systemd/testdata/root.sh", t.TempDir(), harness.Binary(t, "plain"), initramfs))

	qemu := exec.Command(emulator.program, "-machine", emulator.board, "-cpu", emulator.processor, "-accel", "tcg", "-m", "1G",
		"-nodefaults", "-no-reboot", "-display", "none", "-serial", "file:"+console,
		"-netdev", "user,id=net,ipv6=off", "-device", "virtio-net-pci,netdev=net,romfile=",
		"-chardev", "stdio,id=shell", "-device", "virtio-serial-pci", "-device", "virtconsole,chardev=shell",
		"-kernel", kernels[0], "-initrd", initramfs,
		"-append", "quiet panic=-1 mitigations=off no_timer_check cryptomgr.notests "+
			"systemd.log_target=console systemd.log_level=info systemd.log_color=0 console="+emulator.console)
	keyboard, err := qemu.StdinPipe()
	require.NoError(t, err)
	screen, output, err := os.Pipe()
	require.NoError(t, err)
	qemu.Stdout, qemu.Stderr = output, output
	qemu.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	require.NoError(t, qemu.Start())
	require.NoError(t, output.Close())
	t.Cleanup(func() {
		_ = qemu.Process.Kill()
		_ = qemu.Wait()
		_ = screen.Close()
		if t.Failed() {
			text, _ := os.ReadFile(console)
			t.Logf("the console:\n%s", text)
		}
	})

	m := &machine{keyboard, screen, bufio.NewScanner(screen)}
	m.output(t, "the boot")
	return m
}

// run runs commands that must succeed, and returns their output.
func (m *machine) run(t *testing.T, commands string) string {
	t.Helper()
	_, err := fmt.Fprintf(m.keyboard, "(set -e\n%s\n) </dev/null; printf '\\nstatus=%%s\\n' $?\n", commands)
	require.NoError(t, err)
	return m.output(t, commands)
}

// output reads up to the next line with an exit status.
func (m *machine) output(t *testing.T, of string) string {
	t.Helper()
	require.NoError(t, m.screen.SetReadDeadline(time.Now().Add(patience)))
	var text strings.Builder
	for m.lines.Scan() {
		if status, ended := strings.CutPrefix(m.lines.Text(), "status="); ended {
			require.Equal(t, "0", status, "%s\n%s", of, &text)
			return strings.TrimSpace(text.String())
		}
		fmt.Fprintln(&text, m.lines.Text())
	}
	t.Fatalf("the machine has not finished %s: %v\n%s", of, m.lines.Err(), &text)
	return ""
}

// write creates a file.
func (m *machine) write(t *testing.T, path string, lines ...string) {
	t.Helper()
	m.run(t, "cat >"+path+" <<'END'\n"+strings.Join(lines, "\n")+"\nEND")
}
