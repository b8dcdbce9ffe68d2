package cli

import (
	"encoding/json"
	"strings"
	"testing"

	"github.com/starintel/fencerider/cmd/fencerider/internal/doctor"
	"github.com/starintel/fencerider/fence/jobs"
	"github.com/starintel/fencerider/proxy/api"
	"github.com/starintel/fencerider/proxy/control"
)

func TestUntrustedTextIsEscaped(t *testing.T) {
	const text, shown = "a\x1b[2J\nb\tc\u009bd\u202ee", "a [2J b c d e"
	for name, show := range map[string]func(out *strings.Builder){
		"status":  func(out *strings.Builder) { showStatus(out, control.Status{Jobs: []jobs.Status{{Queue: text}}}) },
		"history": func(out *strings.Builder) { showEnded(out, []api.EndedLease{{Reason: text}}) },
		"doctor":  func(out *strings.Builder) { _ = printFindings(out, []doctor.Finding{{Found: text}}) },
	} {
		var out strings.Builder
		if show(&out); !strings.Contains(out.String(), shown) {
			t.Errorf("%s prints %q", name, &out)
		}
	}
	if _, _, said := exec(t, nil, "policy", "check", text); strings.ContainsAny(said, "\x1b\u009b\u202e") {
		t.Errorf("an error is printed as %q", said)
	}
	var out strings.Builder
	var back string
	if printJSON(&out, text) != nil || json.Unmarshal([]byte(out.String()), &back) != nil || back != text {
		t.Errorf("JSON has changed the text: %q", &out)
	}
	if strings.ContainsAny(out.String(), "\x1b\u009b\u202e") {
		t.Errorf("JSON has control characters: %q", &out)
	}
}
