package harness

import (
	"bufio"
	"bytes"
	"encoding/json"
	"errors"
	"os/exec"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// RelockResult is the result of a run of `fencerider relock`.
type RelockResult struct {
	Code   int
	Stderr string
	Left   []map[string]any
	Report map[string]any
}

// RelockWith runs `fencerider relock` with more settings.
func RelockWith(w *World, more []string, args ...string) RelockResult {
	w.T.Helper()
	var out, errs bytes.Buffer
	cmd := w.Command(more, append([]string{"relock", "--json", "--database", w.DB}, args...)...)
	cmd.Stdout, cmd.Stderr = &out, &errs
	return ParseRelockResult(w, cmd, cmd.Run(), &out, &errs)
}

// ParseRelockResult reads the output of a run.
func ParseRelockResult(w *World, cmd *exec.Cmd, err error, out, errs *bytes.Buffer) RelockResult {
	w.T.Helper()
	r := RelockResult{Code: cmd.ProcessState.ExitCode(), Stderr: errs.String()}
	_, exited := errors.AsType[*exec.ExitError](err)
	if err != nil {
		require.True(w.T, exited, "relock has not run: %v", err)
	}
	if strings.Contains(r.Stderr, "DATA RACE") {
		w.T.Errorf("data race: %s", r.Stderr)
	}
	for sc := bufio.NewScanner(out); sc.Scan(); {
		var m map[string]any
		if err := json.Unmarshal(sc.Bytes(), &m); err != nil {
			w.T.Fatalf("a line of the output is no JSON: %v: %s", err, sc.Text())
		}
		if m["document"] != nil {
			r.Left = append(r.Left, m)
		} else {
			r.Report = m
		}
	}
	return r
}

// Expect checks the exit code and the number of moved documents.
func (r RelockResult) Expect(t testing.TB, code int, moved float64) {
	t.Helper()
	if r.Code != code || r.Report["moved"] != moved {
		t.Fatalf("ended with %d, want %d, and %v moved, want %v: %v\n%v\n%s", r.Code, code, r.Report["moved"], moved, r.Report, r.Left, r.Stderr)
	}
}

// Reason returns the reason why a document was skipped.
func (r RelockResult) Reason(id string) any {
	for _, l := range r.Left {
		if l["document"] == id {
			return l["reason"]
		}
	}
	return nil
}
