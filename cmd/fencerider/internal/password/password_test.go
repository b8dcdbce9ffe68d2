package password

import (
	"fmt"
	"os"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestEachPasswordTakesOneLineOfAPipe(t *testing.T) {
	out, in, err := os.Pipe()
	require.NoError(t, err)
	t.Cleanup(func() { _, _ = out.Close(), in.Close() })
	_, err = in.WriteString("first\r\nsecond\n")
	require.NoError(t, err)
	source := Source{File: fmt.Sprint("/dev/fd/", out.Fd())}

	first, err := source.Read(t.Context(), "Valkey", "default")
	require.NoError(t, err)
	require.NoError(t, in.Close())
	rest := make([]byte, 20)
	n, _ := out.Read(rest)

	assert.Equal(t, "first", first)
	assert.Equal(t, "second\n", string(rest[:n]))
}
