package containers

import (
	"os"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

const page = "docs/containers.md"

// printed returns the command lines below a heading of the page.
func printed(t *testing.T, heading string) (lines []string) {
	t.Helper()
	_, section, found := strings.Cut(read(t, page), "\n## "+heading+"\n")
	require.True(t, found, "%s has no heading %q", page, heading)
	section, _, _ = strings.Cut(section, "\n## ")
	for _, line := range regexp.MustCompile(`(?m)^    (.*)`).FindAllStringSubmatch(section, -1) {
		lines = append(lines, line[1])
	}
	return lines
}

// composeExec matches `docker compose exec`, also as NAME=$(... | grep -o 'PATTERN').
var composeExec = regexp.MustCompile(
	`^(?:(?P<variable>\w+)=\$\()?docker compose exec (?:-T )?(?:-e (?P<setting>\S+) )?(?P<service>\S+) (?P<command>.*?)(?: \| grep -o '(?P<pattern>.*)')?\)?$`)

// typeCommands does the work of the shell and of Compose for lines of the page, since the sidecar's image has no shell.
func (p *project) typeCommands(lines []string) {
	p.T.Helper()
	variables := map[string]string{}
	for _, line := range lines {
		match := composeExec.FindStringSubmatch(os.Expand(line, func(name string) string { return variables[name] }))
		require.NotNil(p.T, match, "the test cannot run %q", line)
		part := func(name string) string { return match[composeExec.SubexpIndex(name)] }
		s := p.services[part("service")]
		if name, value, found := strings.Cut(part("setting"), "="); found {
			s.Environment[name] = value
		}
		words := regexp.MustCompile(`'[^']*'|\S+`).FindAllString(p.names.Replace(part("command")), -1)
		for i, word := range words {
			words[i] = strings.Trim(word, "'")
		}

		run := p.exec(part("service"), s.User, words...)
		run.succeeds()

		output := run.stdout.String()
		if pattern := part("pattern"); pattern != "" {
			output = regexp.MustCompile(pattern).FindString(output)
		}
		variables[part("variable")] = strings.TrimSpace(output)
	}
}
