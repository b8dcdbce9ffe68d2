package cli

import (
	"os"
	"regexp"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/cobra/doc"

	"github.com/starintel/fencerider/cmd/fencerider/internal/app"
	"github.com/starintel/fencerider/cmd/fencerider/internal/usage"
)

// manCommand builds the hidden `fencerider man`, which generates the man pages for release archives
// and packages. SOURCE_DATE_EPOCH sets the date on the pages.
func manCommand() *cobra.Command {
	return &cobra.Command{
		Use: "man FOLDER", Short: "Generate a man page for each command", Hidden: true,
		RunE: func(cmd *cobra.Command, args []string) error {
			if len(args) != 1 {
				return usage.Errorf("man requires exactly one argument, the output directory")
			}
			if err := os.MkdirAll(args[0], 0o755); err != nil {
				return err
			}
			root := cmd.Root()
			root.DisableAutoGenTag = true
			escapeDescriptions(root)
			return doc.GenManTree(root, &doc.GenManHeader{Section: "1", Source: "Fencerider " + app.Version(), Manual: "Fencerider"}, args[0])
		},
	}
}

// escapeDescriptions escapes the characters in long help texts that the man page generator would
// interpret as Markdown. Text in backquotes is left unchanged.
func escapeDescriptions(cmd *cobra.Command) {
	cmd.Long = regexp.MustCompile("`[^`]*`|[_*<]").ReplaceAllStringFunc(cmd.Long, func(s string) string {
		if strings.HasPrefix(s, "`") {
			return s
		}
		return `\` + s
	})
	for _, below := range cmd.Commands() {
		escapeDescriptions(below)
	}
}
