package display

import (
	"os/exec"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestShellReadsEachWordAsItWasGiven(t *testing.T) {
	for _, word := range []string{"", "jobs", "my jobs", "it's", "$HOME", "`id`", "*", "~", "#a", "a;b", `a\b`, "a\nb", "{a,b}", "ü"} {
		read, err := exec.Command("sh", "-c", "printf '[%s]' "+ShellWord(word)).Output()

		require.NoError(t, err)
		assert.Equal(t, "["+word+"]", string(read))
	}
}

func TestOnlyAWordThatNeedsQuotesGetsThem(t *testing.T) {
	assert.Equal(t, "ship=order:body.0.0", ShellWord("ship=order:body.0.0"))
	assert.Equal(t, "https://ada@rabbit:15671/%2F", ShellWord("https://ada@rabbit:15671/%2F"))
	assert.Equal(t, "'=ls'", ShellWord("=ls"))
}
