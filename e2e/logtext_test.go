package e2e

import (
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
)

// ownTexts has the expressions in log messages that are no constants, by their files. Each yields only sentences of the
// program, or names from the operator's own settings and files. Nothing here may come from a worker, a job or a server.
var ownTexts = map[string][]string{
	"cmd/fencerider/internal/app/alerts.go":   {"message"},
	"cmd/fencerider/internal/app/policy.go":   {"where", "doctor.NoStarIntelPrefix", "policy.DeadLetterExchangeWarning"},
	"cmd/fencerider/internal/app/reload.go":   {"warning"},
	"cmd/fencerider/internal/app/servers.go":  {"doctor.OldFormat"},
	"cmd/fencerider/internal/app/store.go":    {"message"},
	"cmd/fencerider/internal/app/workers.go":  {"at", "where"},
	"cmd/fencerider/internal/child/events.go": {"remedyFor(err)"},
	"cmd/fencerider/internal/cli/envfile.go":  {"text"},
	"fence/jobs/alerts/origin.go":             {"detail"},
	"fence/jobs/worker.go":                    {"t.opts.JobTimeoutSetting"},
	"proxy/handover/queueworker.go":           {"cause"},
	"proxy/noconsumer.go":                     {"handover.CauseNoConsumer"},
	"proxy/probes.go":                         {"text"},
	"proxy/readiness.go":                      {"message"},
	"rabbit/deliveries.go":                    {"n.Text"},
	"rabbit/jobmessages.go":                   {"adm.sender.Kind()", "sender.Kind()", "missing"},
	"rabbit/presence.go":                      {"presenceWarning(cl)"},
	"rabbit/refusal.go":                       {"kind"},
	"rabbit/settle/replayer.go":               {"why"},
	"rabbit/settle/queues.go":                 {"QueueRefusal(code)"},
}

// logCall matches the call of a logger whose first argument is the message.
var logCall = regexp.MustCompile(`(?i)(log|logger|lines)(\(\))?\.(Debug|Info|Warn|Error)$`)

// variableParts returns the operands of a concatenation that are neither literals nor constants.
func variableParts(e ast.Expr, constants map[string]bool) []string {
	switch e := e.(type) {
	case *ast.BasicLit:
		return nil
	case *ast.BinaryExpr:
		return append(variableParts(e.X, constants), variableParts(e.Y, constants)...)
	}
	if text := types.ExprString(e); !constants[text] {
		return []string{text}
	}
	return nil
}

// constantsOf returns the names of the constants that the files of a package declare at their top level.
func constantsOf(files map[string]*ast.File) map[string]bool {
	names := map[string]bool{}
	for _, file := range files {
		for _, decl := range file.Decls {
			if group, ok := decl.(*ast.GenDecl); ok && group.Tok == token.CONST {
				for _, spec := range group.Specs {
					for _, name := range spec.(*ast.ValueSpec).Names {
						names[name.Name] = true
					}
				}
			}
		}
	}
	return names
}

// The console format escapes the fields of a log line, but prints its message as it is. So a name from a job in a message
// could forge a line, or control the terminal.
func TestLogMessagesHaveNoTextOfUsers(t *testing.T) {
	found, calls := map[string][]string{}, 0
	for _, p := range packages(t) {
		folder := strings.TrimPrefix(p.ImportPath, harness.Module)
		files := map[string]*ast.File{}
		for _, name := range p.GoFiles {
			path := filepath.Join(folder, name)
			file, err := parser.ParseFile(token.NewFileSet(), path, nil, parser.SkipObjectResolution)
			require.NoError(t, err)
			files[path] = file
		}

		constants := constantsOf(files)
		for path, file := range files {
			for node := range ast.Preorder(file) {
				call, ok := node.(*ast.CallExpr)
				if !ok || len(call.Args) == 0 || !logCall.MatchString(types.ExprString(call.Fun)) {
					continue
				}
				calls++
				for _, part := range variableParts(call.Args[0], constants) {
					found[path] = append(found[path], part)
					assert.Contains(t, ownTexts[path], part, "%s: put users' text into a field of the log line", path)
				}
			}
		}
	}

	require.Greater(t, calls, 100, "the calls of loggers")
	for path, parts := range ownTexts {
		for _, part := range parts {
			assert.True(t, slices.Contains(found[path], part), "%s logs no %s: remove it from the list", path, part)
		}
	}
}
