package starintel

import (
	"os"
	"path"
	"regexp"
	"strconv"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// recipe is what a section of the manual prescribes for a server or an actor.
type recipe struct {
	// environment has NAME=value pairs, without those that differ from site to site.
	environment []string
	policy      string
	prefetch    int
}

var (
	printedVariable = regexp.MustCompile(`(?m)^ {4,}(?:- )?([A-Z_]+)=(\S+)$`)
	printedDefault  = regexp.MustCompile(`\$\{\w+:-(\w+)\}`)
	printedPrefetch = regexp.MustCompile(`prefetch-count .* (\d+)\)`)
	ofTheSite       = regexp.MustCompile(`^FENCERIDER_(\w+_URL|\w+_PASSWORD_FILE|NAMESPACE|SOCKET_DIR)$`)
)

// builtInPrefetch applies unless the manual changes the server's init file.
const builtInPrefetch = 200

// printedUnder reads a section of docs/starintel.md.
func printedUnder(t *testing.T, heading string) recipe {
	t.Helper()
	_, section, _ := strings.Cut(textOf(t, "docs/starintel.md"), "\n## "+heading+"\n")
	section, _, _ = strings.Cut(section, "\n## ")
	r := recipe{prefetch: builtInPrefetch}
	for _, line := range printedVariable.FindAllStringSubmatch(section, -1) {
		name, value := line[1], strings.Trim(printedDefault.ReplaceAllString(line[2], "$1"), `"`)
		if name == "FENCERIDER_POLICY_FILE" {
			r.policy = textOf(t, "deploy/policies/"+path.Base(value))
		} else if !ofTheSite.MatchString(name) {
			r.environment = append(r.environment, name+"="+value)
		}
	}
	require.NotEmpty(t, r.policy, "the section %q names no policy", heading)
	if line := printedPrefetch.FindStringSubmatch(section); line != nil {
		r.prefetch, _ = strconv.Atoi(line[1]) // the pattern admits only numbers
	}
	return r
}

func textOf(t *testing.T, file string) string {
	t.Helper()
	text, err := os.ReadFile(file)
	require.NoError(t, err)
	return string(text)
}
