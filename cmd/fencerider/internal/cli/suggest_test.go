package cli

import (
	"bytes"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/cmd/fencerider/internal/app"
)

func TestSuggestPrintsReportOncePerOutput(t *testing.T) {
	const report = "# Tried on 1 sampled jobs"
	dir := t.TempDir()
	require.NoError(t, os.WriteFile(filepath.Join(dir, app.SuggestionFile), []byte(report+"\n\nversion: 2\n"), 0o600))
	terminal, err := os.Create(filepath.Join(dir, "terminal"))
	require.NoError(t, err)
	defer terminal.Close()
	cmd := suggestCommand([]string{"FENCERIDER_SOCKET_DIR=" + dir})
	cmd.SetArgs([]string{})
	cmd.SetErr(terminal)
	reports := func() int {
		require.NoError(t, cmd.Execute())
		text, err := os.ReadFile(terminal.Name())
		require.NoError(t, err)
		return strings.Count(string(text), report)
	}

	cmd.SetOut(terminal)
	assert.Equal(t, 1, reports(), "without a redirection")

	cmd.SetOut(&bytes.Buffer{})
	assert.Equal(t, 2, reports(), "with a redirection the report comes once more")
}

func TestSuggestPrintsTrafficSource(t *testing.T) {
	home := t.TempDir()
	observeAndSuggest := func(run string) (stdout, stderr string) {
		dir := filepath.Join(home, "fencerider", run)
		require.NoError(t, os.MkdirAll(dir, 0o700))
		require.NoError(t, os.WriteFile(filepath.Join(dir, app.SuggestionFile), []byte(dir), 0o600))
		var out, said bytes.Buffer
		cmd := suggestCommand([]string{"XDG_STATE_HOME=" + home})
		cmd.SetArgs([]string{})
		cmd.SetOut(&out)
		cmd.SetErr(&said)
		require.NoError(t, cmd.Execute())
		return out.String(), said.String()
	}

	_, said := observeAndSuggest("1")
	assert.Empty(t, said, "with one observer")

	read, said := observeAndSuggest("2")
	assert.Contains(t, said, "the sidecar in "+read)
}
