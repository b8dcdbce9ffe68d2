package cli

import (
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/spf13/cobra"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/config"
	"github.com/starintel/fencerider/fence/policy"
)

// manual returns the text of every page that users and contributors read, by its path
// from this folder.
func manual(t *testing.T) map[string]string {
	t.Helper()
	root := filepath.Join("..", "..", "..", "..")
	paths, err := filepath.Glob(filepath.Join(root, "docs", "*.md"))
	if err != nil || len(paths) < 10 {
		t.Fatalf("found the pages %v: %v", paths, err)
	}
	for _, pattern := range []string{"*.md", "*/*.md"} {
		besideFiles, err := filepath.Glob(filepath.Join(root, "deploy", pattern))
		require.NoError(t, err)
		paths = append(paths, besideFiles...)
	}
	paths = append(paths, filepath.Join(root, "README.md"), filepath.Join(root, "CONTRIBUTING.md"))
	pages := make(map[string]string, len(paths))
	for _, p := range paths {
		b, err := os.ReadFile(p)
		require.NoError(t, err)
		pages[p] = string(b)
	}
	return pages
}

// shownCommands returns the program's command lines in a page's indented blocks, fenced shell
// blocks and inline code.
func shownCommands(text string) []string {
	var lines []string
	text = strings.ReplaceAll(text, "\\\n", " ")
	text = regexp.MustCompile("(?ms)^ *```(?:sh|bash|shell|console)\n.*?```").ReplaceAllStringFunc(text, func(block string) string {
		return strings.ReplaceAll(block, "\n", "\n    ")
	})
	for _, m := range regexp.MustCompile("(?m)^    (?:.*?[ /])??fencerider ([a-z].*)$|`fencerider ([a-z][^`]*)`").FindAllStringSubmatch(text, -1) {
		line, _, _ := strings.Cut(m[1]+m[2], " #")
		lines = append(lines, line)
	}
	return lines
}

func TestShownCommandsAreFoundInEveryKindOfExample(t *testing.T) {
	const page = "Run `fencerider status`.\n\n" +
		"    fencerider init \\\n--json # a comment\n" +
		"    NAME=value bin/fencerider run\n\n" +
		"```sh\nfencerider doctor\n```\n\n" +
		"```text\n10:12:03 fencerider lease    LOST\n```\n"

	assert.Equal(t, []string{"status", "init  --json", "run", "doctor"}, shownCommands(page))
}

func TestCommandsOfTheManualExist(t *testing.T) {
	found := 0
	for path, text := range manual(t) {
		for _, line := range shownCommands(text) {
			found++
			words := regexp.MustCompile(`'[^']*'|"[^"]*"|\S+`).FindAllString(line, -1)
			if i := slices.Index(words, "--"); i >= 0 {
				words = words[:i] // what follows is the worker's
			}
			root := newRoot(nil)
			root.InitDefaultCompletionCmd() // Cobra otherwise adds this command only at run time.
			cmd, rest, err := root.Find(words)
			if err != nil || cmd == root {
				t.Errorf("%s shows `fencerider %s`: there is no such command", path, line)
				continue
			}
			if unknown := unknownFlag(cmd, rest); unknown != "" {
				t.Errorf("%s shows `fencerider %s`: the command has no flag %s", path, line, unknown)
			}
		}
	}
	if found < 50 {
		t.Errorf("found %d commands only", found)
	}
}

// unknownFlag returns the first flag that a command does not have.
func unknownFlag(cmd *cobra.Command, words []string) string {
	for _, w := range words {
		name, ok := strings.CutPrefix(w, "--")
		if !ok {
			continue
		}
		name, _, _ = strings.Cut(name, "=")
		if cmd.Flags().Lookup(name) == nil && cmd.InheritedFlags().Lookup(name) == nil {
			return w
		}
	}
	return ""
}

func TestSettingsOfTheManualExist(t *testing.T) {
	// What a sidecar tells its worker is no setting.
	known := append(config.Names(), "FENCERIDER_LEASE_ID", "FENCERIDER_FENCING_TOKEN", "FENCERIDER_EVENTS_SOCKET")
	known = append(known, "FENCERIDER_NAME") // The help of `setup --set` uses this placeholder.
	for path, text := range manual(t) {
		for _, name := range regexp.MustCompile(`FENCERIDER_[A-Z0-9_]*[A-Z0-9]\b`).FindAllString(text, -1) {
			ignored := strings.HasPrefix(name, "FENCERIDER_TEST") || strings.HasPrefix(name, "FENCERIDER_SERVICE") || strings.HasPrefix(name, "FENCERIDER_PORT")
			if !ignored && !slices.ContainsFunc(known, func(k string) bool { return k == name || k+"_FILE" == name || strings.HasPrefix(k, name+"_") }) {
				t.Errorf("%s names %s, which is no setting", path, name)
			}
		}
	}
}

func TestPoliciesOfTheManualAreValid(t *testing.T) {
	found := 0
	for path, text := range manual(t) {
		for _, block := range regexp.MustCompile(`(?m)^    version: \d\n(?:    .*\n)+`).FindAllString(text, -1) {
			if strings.Contains(block, "\n    workers:") {
				continue
			}
			found++
			file := regexp.MustCompile(`(?m)^    `).ReplaceAllString(strings.TrimSuffix(block, "    EOF\n"), "")
			_, err := policy.Parse([]byte(file), policy.ParseOptions{})
			assert.NoError(t, err, "%s: %s", path, file)
		}
	}
	if found < 2 {
		t.Errorf("found %d policies only", found)
	}
}

func TestHelpBeginsLikeTheReadme(t *testing.T) {
	readme := manual(t)[filepath.Join("..", "..", "..", "..", "README.md")]
	headline := regexp.MustCompile(`\*\*(.*?)\*\*`).FindStringSubmatch(readme)
	require.NotNil(t, headline)

	firstParagraph, _, _ := strings.Cut(newRoot(nil).Long, "\n\n")
	assert.Equal(t, strings.Fields(headline[1]), strings.Fields(firstParagraph))
}
