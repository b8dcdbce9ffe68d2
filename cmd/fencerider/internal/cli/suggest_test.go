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

func TestSuggestPrintsItsReportOnceIntoEachPlace(t *testing.T) {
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
