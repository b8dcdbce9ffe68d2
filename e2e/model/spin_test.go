package model

import (
	_ "embed"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/leaseclient/leasetest"
)

//go:embed fence.pml
var source string

var (
	switchName    = regexp.MustCompile(`\b(WITHOUT|STRICT)_[A-Z_]+\b`)
	brokenPromise = regexp.MustCompile(`assertion violated (\w+)`)
	storedStates  = regexp.MustCompile(`\S+ states, stored`)
)

// How gcc compiles a search. A counterexample is found in less time than the optimizer needs.
const (
	forAllStates      = "-O1"
	forCounterexample = "-O0"
)

// definitions returns spin's flags for the default world with some changes, each NAME=VALUE. Every switch is off by default.
func definitions(t *testing.T, changes string) (flags []string) {
	t.Helper()
	values := map[string]string{}
	for _, name := range switchName.FindAllString(source, -1) {
		values[name] = "0"
	}
	for _, setting := range strings.Fields(defaultWorld + " " + changes) {
		name, value, _ := strings.Cut(setting, "=")
		require.Regexp(t, `\b`+name+`\b`, source, "the model has no such parameter")
		values[name] = value
	}
	for name, value := range values {
		flags = append(flags, "-D"+name+"="+value)
	}
	return flags
}

// search tries all states of a world. It returns the first promise that breaks, with the steps that lead there.
// Both are empty if all promises hold.
func search(t *testing.T, changes, optimization string) (broken invariant, steps string) {
	t.Helper()
	leasetest.RequireTool(t, "spin", "-V")
	leasetest.RequireTool(t, "gcc", "--version")
	dir, flags := t.TempDir(), definitions(t, changes)
	require.NoError(t, os.WriteFile(filepath.Join(dir, "fence.pml"), []byte(source), 0o600))
	var cpu time.Duration
	run := func(program string, args ...string) string {
		cmd := exec.CommandContext(t.Context(), program, args...)
		cmd.Dir = dir
		out, err := cmd.CombinedOutput()
		require.NoError(t, err, "%s: %s", program, out)
		cpu += cmd.ProcessState.UserTime() + cmd.ProcessState.SystemTime()
		return string(out)
	}

	run("spin", append(flags, "-a", "fence.pml")...)
	// Partial order reduction is wrong for processes with a provided clause. The limit is in MiB.
	run("gcc", "-w", optimization, "-DSAFETY", "-DNOREDUCE", "-DMEMLIM=3000", "-o", "pan", "pan.c")
	// With -E a process may wait for ever. The model's own timeout judges such a state.
	report := run("./pan", "-E", "-n", "-m100000", "-w23")
	t.Logf("%s in %.1f s of CPU time", storedStates.FindString(report), cpu.Seconds())

	if found := brokenPromise.FindStringSubmatch(report); found != nil {
		return invariant(found[1]), run("spin", append(flags, "-T", "-B", "-t", "fence.pml")...)
	}
	require.Contains(t, report, "errors: 0")
	require.NotRegexp(t, `(?i)not completed|too small|MEMLIM`, report, "the search is incomplete")
	return "", ""
}
