package rabbitmq

import (
	"os"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestPatternsMatchAsInRabbitMQ(t *testing.T) {
	for _, c := range []struct {
		pattern, name string
		matches       bool
	}{
		{`^(?!amq\.)`, "jobs", true},
		{`^(?!amq\.)`, "amq.gen", false},
		{`^(?!amq)\Qmy.\E\w++`, "my.jobs", true},
		{`^(?!amq)\Qmy.\E`, "my-jobs", false},
		{`^(?!amq)\Qmy.`, "my.jobs", true},
		{`^\Qc++\E$`, "c++", true},
		{`^(?!amq)\\Q\\h`, `\Q\h`, true},
	} {
		matches, err := Matches(c.pattern, c.name)

		require.NoError(t, err, c.pattern)
		assert.Equal(t, c.matches, matches, "%s for %s", c.pattern, c.name)
	}
}

func TestUnknownEscapeIsNotTreatedAsLiteral(t *testing.T) {
	for _, pattern := range []string{`my\hjobs`, `my\K.jobs`, `my\Njobs`} {
		_, err := Matches(pattern, "my jobs")

		assert.ErrorIs(t, err, ErrUnknownEscape, pattern)
	}
}

func TestUnknownEscapeDoesNotHideSyntaxError(t *testing.T) {
	_, err := Matches(`my\h(`, "")

	assert.ErrorContains(t, err, "missing closing )")
}

func TestIsPatternAcceptsRareSyntaxAndRefusesErrors(t *testing.T) {
	for name, path := range map[string]string{"with grep": os.Getenv("PATH"), "without grep": t.TempDir()} {
		t.Run(name, func(t *testing.T) {
			t.Setenv("PATH", path)

			for _, pattern := range []string{`my\hjobs`, `(?|mail|post)`, `(\d)-(?1)`, `a(*FAIL)|b`} {
				assert.True(t, IsPattern(pattern), pattern)
			}
			for _, pattern := range []string{`a(`, `my\h(`, `^(*.jobs)$`} {
				assert.False(t, IsPattern(pattern), pattern)
			}
		})
	}
}
