package release

import (
	"encoding/json"
	"fmt"
	"maps"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
)

// runProgram runs a command of a version with these settings only, and returns its output and exit code.
func runProgram(p harness.Program, t testing.TB, settings []string, args ...string) (string, int) {
	t.Helper()
	cmd := exec.Command(harness.Binary(t, p.Build), args...)
	cmd.Env = append([]string{"PATH=" + os.Getenv("PATH"), "GOCOVERDIR=" + os.Getenv("GOCOVERDIR")}, settings...)
	out, err := cmd.CombinedOutput()
	exit := (*exec.ExitError)(nil)
	if err != nil {
		require.ErrorAs(t, err, &exit)
	}
	return string(out), cmd.ProcessState.ExitCode()
}

// settingsOf lists the settings of a version with the form and the range of their values.
func settingsOf(t *testing.T, p harness.Program) []string {
	t.Helper()
	table, _ := runProgram(p, t, nil, "config", "--table")
	rows := regexp.MustCompile("(?m)^\\| `([A-Z_]+)` \\| (?:none|`(.*?)`) \\| (.*) \\|$").FindAllStringSubmatch(table, -1)
	if len(rows) < 100 {
		t.Fatalf("only %d settings in:\n%s", len(rows), table)
	}
	// "x" is no number, time, address or truth value, so the error messages name the form of each
	// setting.
	var words []string
	for _, row := range rows {
		words = append(words, row[1]+"=x")
	}
	complaints, _ := runProgram(p, t, words, "config")
	forms := map[string]*regexp.Regexp{
		"number":      regexp.MustCompile(`^must be a number`),
		"time":        regexp.MustCompile(`^must be a duration such as`),
		"address":     regexp.MustCompile(`^must be a URL such as scheme`),
		"truth value": regexp.MustCompile(`^must be true or false`),
	}
	form := make(map[string]string)
	for line := range strings.Lines(complaints) {
		name, complaint, _ := strings.Cut(strings.TrimPrefix(line, "fencerider: "), " ")
		for f, message := range forms {
			if message.MatchString(complaint) {
				form[strings.TrimSuffix(name, ":")] = f
			}
		}
	}
	if found := slices.Compact(slices.Sorted(maps.Values(form))); len(found) != len(forms) {
		t.Fatalf("no setting is complained about in one of the forms, only in %q:\n%s", found, complaints)
	}
	// A description may also say "Required unless ...", which is not the marker of a required setting.
	required := regexp.MustCompile(`\. Required(\.|$)`)
	var out []string
	for _, row := range rows {
		name, def, meaning := row[1], row[2], row[3]
		if form[name] == "" {
			form[name] = "text"
		}
		out = append(out, fmt.Sprintf("%s takes a %s", name, form[name]))
		if def != "" {
			out = append(out, fmt.Sprintf("%s is %s by default", name, def))
		}
		if !required.MatchString(meaning) {
			out = append(out, name+" may be left out")
		}
		if strings.Contains(meaning, ". Also as `"+name+"_FILE`") {
			out = append(out, name+"_FILE takes a path")
		}
		if r := regexp.MustCompile(`\((\S+) to (\S+)\)`).FindStringSubmatch(meaning); r != nil {
			out = append(out, fmt.Sprintf("%s may be from %s to %s", name, r[1], r[2]))
		}
	}
	return out
}

// commandsOf lists the commands of a version and their flags, from their help.
func commandsOf(t *testing.T, p harness.Program) []string {
	t.Helper()
	usage := regexp.MustCompile(`(?m)^Usage:\n  (.*)$`)
	below := regexp.MustCompile(`(?m)^  ([a-z-]+) +\S`)
	flag := regexp.MustCompile(`(?m)^ +(?:(-[a-z]), )?(--[a-z-]+)(?: ([a-zA-Z0-9]+))?   .*?(\(default .*\))?$`)
	var out []string
	var visit func(command ...string)
	visit = func(command ...string) {
		help, code := runProgram(p, t, nil, append(slices.Clone(command), "--help")...)
		shown := usage.FindStringSubmatch(help)
		if code != 0 || shown == nil {
			t.Fatalf("help of %q ends with %d:\n%s", command, code, help)
		}
		path := strings.Join(append([]string{"fencerider"}, command...), " ")
		out = append(out, strings.TrimSuffix(shown[1], " [flags]"))
		_, flags, _ := strings.Cut(help, "\nFlags:\n")
		for _, f := range flag.FindAllStringSubmatch(flags, -1) {
			out = append(out, strings.Join(strings.Fields(strings.Join([]string{path, f[2], f[3], f[4]}, " ")), " "))
			if f[1] != "" {
				out = append(out, path+" "+f[1])
			}
		}
		if _, list, ok := strings.Cut(help, "\nAvailable Commands:\n"); ok {
			list, _, _ = strings.Cut(list, "\n\n")
			for _, c := range below.FindAllStringSubmatch(list, -1) {
				if c[1] != "help" && c[1] != "completion" {
					visit(append(slices.Clone(command), c[1])...)
				}
			}
		}
	}
	visit()
	return out
}

// exitCodesOf lists the exit codes of commands for each possible outcome. A mock of the lease API
// returns all of its codes.
func exitCodesOf(t *testing.T, p harness.Program) []string {
	t.Helper()
	var out []string
	note := func(what string, settings []string, args ...string) {
		_, code := runProgram(p, t, settings, args...)
		out = append(out, fmt.Sprintf("%3d  %s", code, what))
	}
	nowhere := "FENCERIDER_SOCKET_DIR=" + t.TempDir()
	note("done", nil, "version")
	note("a command that does not exist", nil, "nothing")
	note("a flag that does not exist", nil, "version", "--nothing")
	note("a setting that does not exist", []string{"FENCERIDER_NOTHING=1"}, "config")
	note("a policy that is not valid", nil, "policy", "check", filepath.Join(t.TempDir(), "absent"))
	note("no sidecar to ask", []string{nowhere}, "lease", "list", "--by", "program")
	note("a sidecar that is not ready in time", []string{"FENCERIDER_ADMIN_LISTEN=" + harness.FreeAddr(t)}, "wait", "--max", "100ms")
	for code, status := range map[string]int{
		"invalid_lease_request": 400, "invalid_credential": 401, "access_denied": 403, "lease_conflict": 409, "lease_lost": 409, "idempotency_conflict": 409,
		"deadline_exceeded": 408, "lease_rate_limited": 429, "lease_backend_unavailable": 503, "lease_outcome_unknown": 503, "lease_not_found": 404,
		"too_large": 413, "internal_error": 500,
	} {
		api := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
			w.Header().Set("Content-Type", "application/json")
			w.WriteHeader(status)
			_ = json.NewEncoder(w).Encode(map[string]string{"status": "error", "code": code, "msg": "as asked for", "correlation_id": "correlation_1"})
		}))
		note("the answer "+code, []string{"FENCERIDER_API_KEY=star_sk_v1_key_x"}, "lease", "inspect", "lease_1", "--url", api.URL)
		api.Close()
	}
	return out
}

// policyOf lists the members of a policy file and their allowed values, from the schema.
func policyOf(t *testing.T, p harness.Program) []string {
	t.Helper()
	text, _ := runProgram(p, t, nil, "policy", "schema")
	var schema map[string]any
	require.NoError(t, json.Unmarshal([]byte(text), &schema), "schema of policy files")
	defs, _ := schema["$defs"].(map[string]any)
	var out []string
	var visit func(path string, node map[string]any)
	visit = func(path string, node map[string]any) {
		if ref, ok := node["$ref"].(string); ok {
			to, _ := defs[strings.TrimPrefix(ref, "#/$defs/")].(map[string]any)
			visit(path, to)
		}
		values, _ := node["enum"].([]any)
		if c, ok := node["const"]; ok {
			values = append(values, c)
		}
		for _, v := range values {
			out = append(out, fmt.Sprintf("%s may be %v", path, v))
		}
		members, _ := node["properties"].(map[string]any)
		required, _ := node["required"].([]any)
		for name, member := range members {
			at := strings.TrimPrefix(path+"."+name, ".")
			out = append(out, at)
			if !slices.Contains(required, any(name)) {
				out = append(out, at+" may be left out")
			}
			visit(at, member.(map[string]any))
		}
		if items, ok := node["items"].(map[string]any); ok {
			visit(path+"[]", items)
		}
	}
	visit("", schema)
	if len(out) < 50 {
		t.Fatalf("only %d members in the schema of policy files", len(out))
	}
	return out
}
