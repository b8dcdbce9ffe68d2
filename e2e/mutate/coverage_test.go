//go:build mutate

package mutate

import (
	"cmp"
	"fmt"
	"go/token"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// profile is the result of one test's run without a mutant.
type profile struct {
	test string
	cost
	// ran has every block of the package.
	ran map[block]bool
}

// block is a range of statements in a coverage profile.
type block struct {
	file                             string
	line, column, endLine, endColumn int
}

func (b block) contains(p token.Position) bool {
	return b.file == p.Filename && cmp.Or(p.Line-b.line, p.Column-b.column) >= 0 &&
		cmp.Or(p.Line-b.endLine, p.Column-b.endColumn) < 0
}

// profilesOf runs each test of a package alone, and returns the profiles with the cheapest test first.
func profilesOf(t *testing.T, pkg string) []profile {
	binary, out, ok := compile(t, pkg, nil, "-cover")
	require.True(t, ok, "the tests do not compile:\n%s", out)
	list, err := exec.Command(binary, "-test.list=^(Test|Example|Fuzz)", "-test.gocoverdir="+t.TempDir()).Output()
	require.NoError(t, err, "the list of tests")
	names := regexp.MustCompile(`(?m)^\w+$`).FindAllString(string(list), -1)
	names = slices.DeleteFunc(names, func(name string) bool { return !regexp.MustCompile(*selectedTests).MatchString(name) })
	require.NotEmpty(t, names, "the selected tests")
	profiles, running := make([]profile, len(names)), make(chan struct{}, 4)
	var wg sync.WaitGroup
	for i, name := range names {
		running <- struct{}{}
		wg.Go(func() {
			defer func() { <-running }()
			profiles[i] = profileOf(t, binary, pkg, name)
		})
	}
	wg.Wait()
	require.False(t, t.Failed(), "the tests must pass without a mutant")
	// Other mutants run while a test waits, so its wall time weighs less.
	slices.SortFunc(profiles, func(a, b profile) int { return cmp.Compare(a.cpu+a.wall/10, b.cpu+b.wall/10) })
	return profiles
}

var passedAfter = regexp.MustCompile(`--- PASS: \S+ \((\S+)\)`)

func profileOf(t *testing.T, binary, pkg, test string) profile {
	path, limit := filepath.Join(filepath.Dir(binary), test), cost{cpu: 5 * time.Minute, wall: 10 * time.Minute}
	try := func() testResult {
		return program{pkg: pkg, binary: binary}.run(t, []string{test}, limit, "-test.v", "-test.coverprofile="+path)
	}
	start, r := time.Now(), try()
	if !r.Success() {
		t.Logf("%s fails without a mutant, and runs again:\n%.3000s", test, r.output)
		r = try()
	}
	require.True(t, r.Success(), "%s fails without a mutant:\n%s", test, r.output)
	p := profile{test: test, cost: cost{cpu: r.UserTime() + r.SystemTime()}, ran: map[block]bool{}}
	for _, match := range passedAfter.FindAllStringSubmatch(r.output, -1) {
		took, _ := time.ParseDuration(match[1])
		p.wall += took
	}
	// The sum counts subtests twice, and the clock counts the time before the binary has started.
	p.wall = min(p.wall, time.Since(start))
	for _, line := range strings.Split(strings.TrimSpace(string(read(t, path))), "\n")[1:] {
		file, numbers, _ := strings.Cut(line, ":")
		b, statements, count := block{file: filepath.Base(file)}, 0, 0
		_, err := fmt.Sscanf(numbers, "%d.%d,%d.%d %d %d", &b.line, &b.column, &b.endLine, &b.endColumn, &statements, &count)
		require.NoError(t, err, "a line of the coverage profile: %s", line)
		p.ran[b] = count > 0
	}
	return p
}

// profilesCovering returns the tests that evaluate a mutant's operator. If it is in no block, such as in a constant, any test may.
func profilesCovering(profiles []profile, m mutant) []profile {
	for b := range profiles[0].ran {
		if b.contains(m.reachedAt) {
			return slices.DeleteFunc(slices.Clone(profiles), func(p profile) bool { return !p.ran[b] })
		}
	}
	return profiles
}
