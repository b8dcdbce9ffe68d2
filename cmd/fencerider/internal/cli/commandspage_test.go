package cli

import (
	"flag"
	"fmt"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

var update = flag.Bool("update", false, "regenerate docs/commands.md from the commands' help")

func TestManualListsEveryCommand(t *testing.T) {
	const path, begin, end = "../../../../docs/commands.md", "<!-- commands:begin -->\n", "<!-- commands:end -->"
	page, err := os.ReadFile(path)
	require.NoError(t, err)
	before, rest, hasBegin := strings.Cut(string(page), begin)
	current, after, hasEnd := strings.Cut(rest, end)
	require.True(t, hasBegin && hasEnd, "docs/commands.md lacks the markers around its generated part")

	want := commandReference(newRoot(nil))
	if *update {
		require.NoError(t, os.WriteFile(path, []byte(before+begin+want+end+after), 0o600))
		return
	}
	assert.Equal(t, want, current,
		"docs/commands.md is out of date; run: go test ./cmd/fencerider/internal/cli -run TestManualListsEveryCommand -update")
}

func TestHelpTextSurvivesAsMarkdown(t *testing.T) {
	for help, want := range map[string]string{
		"one\nparagraph":                    "one paragraph",
		"<id>, * and [a|b]":                 `\<id>, \* and \[a\|b\]`,
		"run `why\n--json <id>` or --help.": "run `why --json <id>` or `--help`.",
		"Codes:\n\n    0  <ok>\n    1  a_b": "Codes:\n\n```text\n0  <ok>\n1  a_b\n```",
		"FENCERIDER_LEASE_* or lease_lost":  "`FENCERIDER_LEASE_*` or `lease_lost`",
		"See docs/settings.md#env-files.":   "See [docs/settings.md#env-files](settings.md#env-files).",
	} {
		assert.Equal(t, want, helpToMarkdown(help))
	}
}

func TestOnlyAWholeGroupOfSharedFlagsBecomesALink(t *testing.T) {
	identity := sharedFlags()[0].rows
	const ownRow = "| `--json` | print JSON |"

	rows, links := withoutSharedFlags(append([]string{ownRow}, identity...))
	assert.Equal(t, []string{ownRow}, rows)
	assert.Equal(t, []string{"the [identity flags](#identity-flags)"}, links)

	rows, links = withoutSharedFlags(identity[1:])
	assert.Equal(t, identity[1:], rows)
	assert.Empty(t, links)
}

// subcommands returns all visible commands below parent. Each is followed by its own subcommands.
func subcommands(parent *cobra.Command) (all []*cobra.Command) {
	for _, cmd := range parent.Commands() {
		if !cmd.Hidden {
			all = append(append(all, cmd), subcommands(cmd)...)
		}
	}
	return all
}

// onlyGroups reports whether cmd does nothing by itself, and only groups its subcommands. `dev` has
// subcommands too, but it also takes arguments.
func onlyGroups(cmd *cobra.Command) bool { return cmd.HasSubCommands() && cmd.Use == cmd.Name() }

// A flagGroup is a set of flags that several commands accept, and that the page describes once.
type flagGroup struct {
	name string // as it appears in a sentence
	rows []string
}

// sharedFlags returns the flags that the page describes once. The identity flags omit --target,
// whose meaning depends on the command.
func sharedFlags() []flagGroup {
	var identity, broker cobra.Command
	new(identityFlags).register(identity.Flags())
	identity.Flags().Lookup("target").Hidden = true
	new(brokerFlags).addTo(&broker)
	return []flagGroup{{"identity flags", flagRows(&identity)}, {"RabbitMQ access flags", flagRows(&broker)}}
}

// withoutSharedFlags removes each group of shared flags from a command's rows, and returns links to
// the groups that it removed. A group stays in the rows if the command lacks one of its flags or
// describes one differently.
func withoutSharedFlags(rows []string) (own, links []string) {
	for _, group := range sharedFlags() {
		rest := slices.DeleteFunc(slices.Clone(rows), func(row string) bool { return slices.Contains(group.rows, row) })
		if len(rows)-len(rest) == len(group.rows) {
			rows = rest
			links = append(links, fmt.Sprintf("the [%s](#%s)", group.name, anchor(group.name)))
		}
	}
	return rows, links
}

// commandReference returns the generated part of docs/commands.md. It has one section for each
// group in `fencerider --help`, after a section for the shared flags.
func commandReference(root *cobra.Command) string {
	blocks := []string{"## Shared flags"}
	for _, group := range sharedFlags() {
		blocks = append(blocks, "### "+strings.ToUpper(group.name[:1])+group.name[1:], flagTable(group.rows))
	}
	addGroup := func(title, id string, order []string) {
		commands := slices.DeleteFunc(slices.Clone(root.Commands()), func(c *cobra.Command) bool { return c.Hidden || c.GroupID != id })
		slices.SortStableFunc(commands, func(a, b *cobra.Command) int { return slices.Index(order, a.Name()) - slices.Index(order, b.Name()) })
		blocks = append(blocks, "## "+strings.TrimSuffix(title, ":"))
		for _, top := range commands {
			for _, cmd := range append([]*cobra.Command{top}, subcommands(top)...) {
				blocks = append(blocks, commandSection(cmd)...)
			}
		}
	}
	for _, group := range helpGroups {
		addGroup(group.title, group.title, group.commands)
	}
	addGroup("Other commands", "", nil)
	return "\n" + strings.Join(blocks, "\n\n") + "\n\n"
}

// commandSection returns the Markdown blocks that describe one command.
func commandSection(cmd *cobra.Command) []string {
	cmd.InitDefaultHelpFlag() // Cobra adds "[flags]" to the usage line only if the command has a flag.
	blocks := []string{"### `" + commandName(cmd) + "`"}
	if !strings.HasPrefix(cmd.Long, cmd.Short) {
		blocks = append(blocks, helpToMarkdown(cmd.Short+"."))
	}
	if !onlyGroups(cmd) {
		blocks = append(blocks, codeBlock("text", cmd.UseLine(), "  "))
	}
	if cmd.Long != "" {
		blocks = append(blocks, helpToMarkdown(cmd.Long))
	}
	var links []string
	for _, below := range subcommands(cmd) {
		links = append(links, commandLink(below))
	}
	if len(links) > 0 {
		blocks = append(blocks, "Subcommands: "+strings.Join(links, ", ")+".")
	}
	if cmd.Example != "" {
		title := "Example:"
		if strings.Count(cmd.Example, "\n") > strings.Count(cmd.Example, "\\\n") {
			title = "Examples:"
		}
		blocks = append(blocks, title, codeBlock("sh", cmd.Example, "  "))
	}
	rows, shared := withoutSharedFlags(flagRows(cmd))
	if len(rows) > 0 {
		blocks = append(blocks, flagTable(rows))
	}
	if parent := cmd.Parent(); parent.HasParent() && parent.HasAvailablePersistentFlags() {
		shared = append(shared, "the flags of "+commandLink(parent))
	}
	if len(shared) > 0 {
		blocks = append(blocks, "This command also accepts "+strings.Join(shared, " and ")+".")
	}
	return blocks
}

func commandName(cmd *cobra.Command) string {
	return strings.TrimPrefix(cmd.CommandPath(), cmd.Root().Name()+" ")
}

func commandLink(cmd *cobra.Command) string {
	return fmt.Sprintf("[`%s`](#%s)", commandName(cmd), anchor(commandName(cmd)))
}

func anchor(heading string) string { return strings.ToLower(strings.ReplaceAll(heading, " ", "-")) }

func flagTable(rows []string) string {
	return "| Flag | Description |\n|---|---|\n" + strings.Join(rows, "\n")
}

// flagRows returns a table row for each of the command's own flags. Like --help, it omits defaults
// that are empty or zero.
func flagRows(cmd *cobra.Command) (rows []string) {
	cmd.LocalFlags().VisitAll(func(f *pflag.Flag) {
		if f.Hidden || f.Name == "help" {
			return
		}
		placeholder, usage := pflag.UnquoteUsage(f)
		name := strings.TrimSpace("--" + f.Name + " " + strings.ReplaceAll(placeholder, "|", `\|`))
		if f.Shorthand != "" {
			name = "-" + f.Shorthand + ", " + name
		}
		usage = helpToMarkdown(usage)
		if !slices.Contains([]string{"", "false", "0", "0s", "[]"}, f.DefValue) {
			usage += " (default `" + strings.Trim(f.DefValue, "[]") + "`)"
		}
		rows = append(rows, fmt.Sprintf("| `%s` | %s |", name, usage))
	})
	return rows
}

// codeBlock returns text as a fenced code block, with indent removed from the start of each line.
func codeBlock(language, text, indent string) string {
	return "```" + language + "\n" + strings.ReplaceAll(strings.TrimPrefix(text, indent), "\n"+indent, "\n") + "\n```"
}

// helpMarkup matches the parts of a help text that need markup. Its groups match, in order: text
// that is already in backquotes, the path of a page, code (a flag, a name with an underscore or a
// URL), and a character that Markdown would interpret.
var helpMarkup = regexp.MustCompile("(`[^`]*`)" + `|(docs/[\w-]+\.md(?:#[\w-]+)?)` +
	`|(\B--[a-z][a-z-]*|\b[\w.]+_[\w*=]+|\bhttps://[\w@:]+)|([<*_|\[\]\\])`)

// helpToMarkdown converts a help text to Markdown. An indented paragraph becomes a code block, and
// any other paragraph becomes a single line.
func helpToMarkdown(text string) string {
	paragraphs := strings.Split(text, "\n\n")
	for i, paragraph := range paragraphs {
		if strings.HasPrefix(paragraph, "    ") {
			paragraphs[i] = codeBlock("text", paragraph, "    ")
			continue
		}
		paragraphs[i] = helpMarkup.ReplaceAllStringFunc(strings.ReplaceAll(paragraph, "\n", " "), func(s string) string {
			switch match := helpMarkup.FindStringSubmatch(s); {
			case match[1] != "":
				return s
			case match[2] != "":
				return "[" + s + "](" + strings.TrimPrefix(s, "docs/") + ")"
			case match[3] != "":
				return "`" + s + "`"
			default:
				return `\` + s
			}
		})
	}
	return strings.Join(paragraphs, "\n\n")
}
