package containers

import (
	"maps"
	"os"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

const composePage, runbookPage = "docs/docker-compose.md", "docs/runbook.md"

// documentedCommands returns the command lines of a page's section, including its subsections. It
// fails the test if the section is missing or has no commands.
func documentedCommands(t testing.TB, page, heading string) (lines []string) {
	t.Helper()
	_, section, found := strings.Cut(read(t, page), "\n## "+heading+"\n")
	require.True(t, found, "%s has no heading %q", page, heading)
	section, _, _ = strings.Cut(section, "\n## ")
	section = regexp.MustCompile(`\\\n +`).ReplaceAllString(section, "")
	for _, line := range regexp.MustCompile(`(?m)^    (.*)`).FindAllStringSubmatch(section, -1) {
		lines = append(lines, line[1])
	}
	require.NotEmpty(t, lines, "%s shows no commands below %q", page, heading)
	return lines
}

// composeExec matches `docker compose exec`, also as NAME=$(... | grep -o 'PATTERN').
var composeExec = regexp.MustCompile(
	`^(?:(?P<variable>\w+)=\$\()?docker compose exec (?:-T )?(?P<settings>(?:-e \S+ )*)(?P<service>\S+) (?P<command>.*?)(?: \| grep -o '(?P<pattern>.*)')?\)?$`)

// splitVariable matches $(echo $NAME), which every shell splits into words.
var splitVariable = regexp.MustCompile(`\$\(echo (\$\w+)\)`)

func expand(line string, variables map[string]string) string {
	line = splitVariable.ReplaceAllString(line, "$1")
	return os.Expand(line, func(name string) string { return variables[name] })
}

// assignments returns the words of a text that have the form NAME=VALUE.
func assignments(text string) map[string]string {
	values := map[string]string{}
	for word := range strings.FieldsSeq(text) {
		if name, value, found := strings.Cut(word, "="); found {
			values[name] = value
		}
	}
	return values
}

// runCommands does the work of the shell and of Compose for lines of the page, since the sidecar's image has no shell.
func (p *project) runCommands(variables map[string]string, lines ...string) {
	p.T.Helper()
	for _, line := range lines {
		match := composeExec.FindStringSubmatch(expand(line, variables))
		require.NotNil(p.T, match, "the test cannot run %q", line)
		part := func(name string) string { return match[composeExec.SubexpIndex(name)] }
		s := p.services[part("service")]
		settings := maps.Clone(s.Environment)
		maps.Copy(s.Environment, assignments(part("settings")))
		words := regexp.MustCompile(`'[^']*'|\S+`).FindAllString(p.names.Replace(part("command")), -1)
		for i, word := range words {
			words[i] = strings.Trim(word, "'")
		}

		run := p.exec(part("service"), s.User, words...)
		s.Environment = settings
		run.requireSuccess()

		output := run.stdout.String()
		if pattern := part("pattern"); pattern != "" {
			output = regexp.MustCompile(pattern).FindString(output)
		}
		variables[part("variable")] = strings.TrimSpace(output)
	}
}

// recreate does the work of `NAME=VALUE docker compose up` for a running sidecar, whose settings change with these variables.
func (p *project) recreate(sidecar *process, variables map[string]string, line string) {
	p.T.Helper()
	match := regexp.MustCompile(`^(.*) docker compose up --detach --wait ` + sidecar.name + ` worker-\w$`).FindStringSubmatch(expand(line, variables))
	require.NotNil(p.T, match, "the test cannot run %q", line)
	s := p.services[sidecar.name]
	p.exec(sidecar.name, s.User, "/fencerider", "quit").requireSuccess()
	sidecar.requireSuccess()

	before := readCompose(p.T, p.release.composeFile(), nil)[sidecar.name].Environment
	for name, value := range readCompose(p.T, p.release.composeFile(), assignments(match[1]))[sidecar.name].Environment {
		if value != before[name] {
			s.Environment[name] = value
		}
	}
	p.startSidecar(sidecar.name)
}
