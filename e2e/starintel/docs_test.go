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

// recipe is what the shipped setup prescribes for a server or an actor.
type recipe struct {
	// environment has NAME=value pairs, without those that differ from site to site.
	environment []string
	policy      string
	prefetch    int
}

var (
	printedVariable = regexp.MustCompile(`(?:- |--set )([A-Z_]+)=(\S+)`)
	printedDefault  = regexp.MustCompile(`\$\{\w+:-(\w+)\}`)
	printedPrefetch = regexp.MustCompile(`prefetch-count .* (\d+)\)`)
	ofTheSite       = regexp.MustCompile(`^FENCERIDER_(\w+_URL|\w+_PASSWORD_FILE|API_PEPPER_FILE|NAMESPACE|SOCKET_DIR)$`)
)

const setupScript = "deploy/starintel/setup.sh"

// builtInPrefetch applies unless the setup changes the server's init file.
const builtInPrefetch = 200

// serversRecipe reads the override of the compose file, and the prefetch that the setup writes into the init file.
func serversRecipe(t *testing.T) recipe {
	t.Helper()
	return recipeIn(t, textOf(t, "deploy/starintel/docker-compose.override.yml")+printedPrefetch.FindString(textOf(t, setupScript)))
}

// actorsRecipe reads the settings that StarIntel's setup passes to `fencerider setup`, and that command's own for RabbitMQ.
func actorsRecipe(t *testing.T) recipe {
	t.Helper()
	planned := regexp.MustCompile(`d\.add\("(AMQP_LOGIN|AMQP_LISTEN)", "(.*)"\)`).
		ReplaceAllString(textOf(t, "cmd/fencerider/internal/setup/settings.go"), "--set FENCERIDER_$1=$2")
	return recipeIn(t, textOf(t, setupScript)+planned)
}

func recipeIn(t *testing.T, text string) recipe {
	t.Helper()
	r := recipe{prefetch: builtInPrefetch}
	for _, line := range printedVariable.FindAllStringSubmatch(text, -1) {
		name, value := line[1], strings.Trim(printedDefault.ReplaceAllString(line[2], "$1"), `"`)
		if name == "FENCERIDER_POLICY_FILE" {
			r.policy = textOf(t, "deploy/policies/"+path.Base(value))
		} else if !ofTheSite.MatchString(name) {
			r.environment = append(r.environment, name+"="+value)
		}
	}
	require.NotEmpty(t, r.policy, "the recipe names no policy")
	if line := printedPrefetch.FindStringSubmatch(text); line != nil {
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
