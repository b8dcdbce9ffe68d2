//go:build mutate

package mutate

import (
	"bytes"
	"cmp"
	"crypto/sha256"
	"encoding/json"
	"flag"
	"fmt"
	"go/scanner"
	"go/token"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// searched are the packages whose own tests must notice leastNoticed percent of the mutants.
// The tests of some take too long for every mutant, so they run with a sample.
var searched = []struct {
	pkg     string
	sampled bool
}{
	{pkg: "rabbit/session"},
	{pkg: "fence/jobs"},
	{pkg: "fence/leases"},
	{pkg: "fence/budget"},
	{pkg: "fence/recovery", sampled: true},
	{pkg: "fence", sampled: true},
	{pkg: "rabbit", sampled: true},
	{pkg: "leaseclient/valkeystore", sampled: true},
}

const (
	leastNoticed = 90
	sampleSize   = 200
)

var sampleSeed = flag.Int("mutants.seed", 1, "selects the sample of mutants")

// inRandomOrder sorts mutants by a hash of the seed and the changed line. So a change elsewhere in the package leaves
// most of a sample as it is.
func inRandomOrder(mutants []mutant) {
	hash := func(m mutant) []byte {
		sum := sha256.Sum256(fmt.Appendln(nil, *sampleSeed, m.file, m.changed))
		return sum[:]
	}
	slices.SortStableFunc(mutants, func(a, b mutant) int { return bytes.Compare(hash(a), hash(b)) })
}

// replacements has, for each of gremlins' kinds of mutants, what replaces an operator.
var replacements = map[string]map[string]string{
	"ARITHMETIC_BASE":         {"+": "-", "-": "+", "*": "/", "/": "*", "%": "*"},
	"CONDITIONALS_BOUNDARY":   {"<": "<=", "<=": "<", ">": ">=", ">=": ">"},
	"CONDITIONALS_NEGATION":   {"==": "!=", "!=": "==", "<": ">=", "<=": ">", ">": "<=", ">=": "<"},
	"INCREMENT_DECREMENT":     {"++": "--", "--": "++"},
	"INVERT_ASSIGNMENTS":      {"+=": "-=", "-=": "+=", "*=": "/=", "/=": "*="},
	"INVERT_BITWISE":          {"&": "|", "|": "&", "^": "&", "&^": "&", "<<": ">>", ">>": "<<"},
	"INVERT_BWASSIGN":         {"&=": "|=", "|=": "&=", "^=": "&=", "&^=": "&=", "<<=": ">>=", ">>=": "<<="},
	"INVERT_LOGICAL":          {"&&": "||", "||": "&&"},
	"INVERT_LOOPCTRL":         {"break": "continue", "continue": "break"},
	"REMOVE_SELF_ASSIGNMENTS": {"+=": "=", "-=": "=", "*=": "=", "/=": "=", "&=": "=", "|=": "=", "^=": "=", "&^=": "="},
}

// mutant is a change of one operator. gremlins reports the exported fields.
type mutant struct {
	Type         string
	Line, Column int

	// name is unique in the package. from and to are the operators, and at is their offset in the file.
	name, file string
	from, to   string
	at         int
	// changed is the line with the mutant in it.
	changed string
}

// mutantsOf has gremlins find the mutants of a package. gremlins does not run them: it would skip every mutant in the
// condition of a case or in a constant, count one that does not compile as noticed, and compile the tests for each one.
func mutantsOf(t *testing.T, pkg string) (all []mutant) {
	path := filepath.Join(t.TempDir(), "mutants.json")
	cmd := exec.Command("go", "tool", "-modfile=.tools/mutants.mod", "gremlins", "unleash", "--dry-run", "--output", path,
		"--invert-assignments", "--invert-bitwise", "--invert-bwassign", "--invert-logical", "--invert-loopctrl",
		"--remove-self-assignments", "--invert-negatives=false", "./"+pkg) // ARITHMETIC_BASE includes the negatives
	cmd.Dir = top
	out, err := cmd.CombinedOutput()
	require.NoError(t, err, "gremlins:\n%s", out)
	var report struct {
		Files []struct {
			Name      string `json:"file_name"`
			Mutations []mutant
		}
	}
	require.NoError(t, json.Unmarshal(read(t, path), &report), "the report of gremlins")
	for _, f := range report.Files {
		if strings.Contains(f.Name, "/") {
			continue // a package below this one
		}
		lines := bytes.SplitAfter(read(t, filepath.Join(top, pkg, f.Name)), []byte("\n"))
		for _, m := range f.Mutations {
			m.file, m.name = f.Name, fmt.Sprintf("%s:%d:%d:%s", f.Name, m.Line, m.Column, m.Type)
			before, rest := lines[m.Line-1][:m.Column-1], lines[m.Line-1][m.Column-1:]
			m.at = len(bytes.Join(lines[:m.Line-1], nil)) + len(before)
			m.from = firstToken(rest)
			m.to = replacements[m.Type][m.from]
			require.NotEmpty(t, m.to, "the replacement of %s at %s", m.from, m.name)
			m.changed = strings.TrimSpace(string(before) + m.to + string(rest[len(m.from):]))
			all = append(all, m)
		}
	}
	slices.SortFunc(all, func(a, b mutant) int {
		return cmp.Or(cmp.Compare(a.file, b.file), a.at-b.at, cmp.Compare(a.Type, b.Type))
	})
	return all
}

func firstToken(source []byte) string {
	var s scanner.Scanner
	s.Init(token.NewFileSet().AddFile("", -1, len(source)), source, nil, 0)
	_, first, _ := s.Scan()
	return first.String()
}

// run is the result of a package's tests.
type run struct {
	output []byte
	*os.ProcessState
}

// runTests runs a test binary with a mutant. The limit is CPU time, so that a busy machine stops no sound test.
func runTests(t *testing.T, binary, pkg, mutant string, limit time.Duration) run {
	cpu := fmt.Sprint("--cpu=", int(limit.Seconds()))
	cmd := exec.Command("prlimit", cpu, "--data=2147483648", binary, "-test.failfast", "-test.timeout=5m")
	cmd.Dir, cmd.Env = filepath.Join(top, pkg), append(os.Environ(), mutantVariable+"="+mutant)
	output, err := cmd.CombinedOutput()
	require.NotNil(t, cmd.ProcessState, "start the tests: %v", err)
	return run{output, cmd.ProcessState}
}

var endlessRun = regexp.MustCompile(`out of memory|cannot allocate memory|test timed out`)

func TestMutantsAreNoticed(t *testing.T) {
	for _, search := range searched {
		pkg := search.pkg
		t.Run(filepath.Base(pkg), func(t *testing.T) {
			mutants := mutantsOf(t, pkg)
			t.Logf("%s has %d mutants", pkg, len(mutants))
			if search.sampled {
				inRandomOrder(mutants)
				mutants = mutants[:min(len(mutants), sampleSize)]
			}
			tests := newTestBinaries(t, pkg, mutants)
			sound := runTests(t, tests.shared, pkg, "", time.Minute)
			require.True(t, sound.Success(), "the tests fail without a mutant:\n%s", sound.output)
			limit := 3*(sound.UserTime()+sound.SystemTime()) + 2*time.Second
			t.Logf("a run may take %v of CPU time", limit.Truncate(time.Second))
			var failed, endless, survived int
			for _, m := range mutants {
				t.Run(m.name, func(t *testing.T) {
					binary, compiles := tests.with(t, m)
					if !compiles {
						return
					}
					switch r := runTests(t, binary, pkg, m.name, limit); {
					case r.Success():
						survived++
						t.Logf("survives: %s", m.changed)
					case !r.Exited(), endlessRun.Match(r.output):
						endless++
						t.Logf("does not end: %s", m.changed)
					default:
						failed++
					}
				})
			}
			all := failed + endless + survived
			t.Logf("%d mutants of %s compile: %d fail a test, %d do not end, %d survive", all, pkg, failed, endless, survived)
			require.NotZero(t, all, "no mutant was run")
			assert.GreaterOrEqual(t, 100*(failed+endless)/all, leastNoticed, "the percentage of mutants that the tests notice")
		})
	}
}
