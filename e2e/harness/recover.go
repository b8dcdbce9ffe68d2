package harness

import (
	"encoding/json"

	"github.com/stretchr/testify/require"
)

// EpochTokens is the number of fencing tokens in an epoch.
const EpochTokens = 1 << 40

// RunRecover runs `fencerider recover` and returns its report.
func RunRecover(w *World, args ...string) map[string]any {
	w.T.Helper()
	out, err := w.Command(nil, append([]string{"recover", "--reason", "a test", "--json", "--shards", "2"}, args...)...).Output()
	if err != nil {
		w.T.Fatalf("recover: %v\n%s", err, Stderr(err))
	}
	var r map[string]any
	require.NoError(w.T, json.Unmarshal(out, &r), "%s", out)
	return r
}
