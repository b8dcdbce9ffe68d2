package config

import (
	"flag"
	"fmt"
	"os"
	"reflect"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

var writeChart = flag.Bool("write-chart", false, "write the chart's list of settings")

// chartRule returns what the chart checks of a setting. A pattern accepts at least every value that [Load] accepts, in lower case.
func chartRule(f field) string {
	rule := func(pattern, want string) string { return fmt.Sprintf("{pattern: '%s', want: '%s'}", pattern, want) }
	choices := strings.Replace(strings.Join(f.choices, "|"), "warn", "warn|warning", 1)
	switch t := reflect.TypeFor[Config]().Field(f.index).Type; {
	case t.Kind() == reflect.Slice && choices != "":
		return rule(`^(`+choices+`|[^a-z])*$`, "a list of "+strings.Join(f.choices, ", "))
	case choices != "":
		return rule("^("+choices+")$", "one of "+strings.Join(f.choices, ", "))
	case t.Kind() == reflect.Bool:
		return rule("^(true|false|yes|no|on|off|[tfyn01])$", "true or false")
	case t == reflect.TypeFor[time.Duration]():
		return rule(`^[-+]?0$|[0-9].*\pL`, "a duration such as 500ms, 30s or 1h")
	case t == reflect.TypeFor[URL]():
		return rule("^("+strings.Join(schemes[strings.TrimPrefix(f.name, Prefix)], "|")+"):", "a URL with a supported scheme")
	case f.min != "":
		return fmt.Sprintf("{pattern: '[0-9]', want: 'a number', min: '%s', max: '%s'}", f.min, f.max)
	}
	return "{}"
}

func TestChartKnowsEverySetting(t *testing.T) {
	const path, command = "../deploy/helm/fencerider/settings.yaml", "go test ./config -run TestChartKnowsEverySetting -write-chart"
	want := "# The settings that the chart accepts. This command writes the file:\n#   " + command + "\n"
	for _, f := range fields() {
		want += f.name + ": " + chartRule(f) + "\n"
		if f.file {
			want += f.name + "_FILE: {}\n"
		}
	}
	if *writeChart {
		require.NoError(t, os.WriteFile(path, []byte(want), 0o600))
	}
	if got, err := os.ReadFile(path); string(got) != want {
		t.Errorf("%s is out of date (%v); run: %s", path, err, command)
	}
}
