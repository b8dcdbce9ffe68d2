package valkeystore

import (
	"io/fs"
	"math/rand/v2"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/leaseclient/leasetest"
)

// luaToken is the specification of luaWords, which returns the matches of its group.
var luaToken = regexp.MustCompile(`'(?:[^'\\\n]|\\.)*'|\.\.|\.\w+|(\w+)`)

func checkLuaWords(t *testing.T, source string) {
	t.Helper()
	var want []string
	for _, match := range luaToken.FindAllStringSubmatch(source, -1) {
		if match[1] != "" {
			want = append(want, match[1])
		}
	}
	require.Equal(t, want, luaWords(source), "%q", source)
}

func TestLuaWordsOfEveryScript(t *testing.T) {
	t.Parallel()
	files := 0
	require.NoError(t, fs.WalkDir(scriptFiles, "scripts", func(path string, _ fs.DirEntry, err error) error {
		if strings.HasSuffix(path, ".lua") {
			checkLuaWords(t, plainScripts().read(strings.TrimPrefix(path, "scripts/")))
			files++
		}
		return err
	}))
	require.Positive(t, files)
}

func TestLuaWordsOfRandomSource(t *testing.T) {
	t.Parallel()
	const alphabet = "'''\\\\...\n azAZ09_/:@[`{\xff"
	random := rand.New(rand.NewPCG(leasetest.Seed(t), 0))
	for range 2000 {
		source := make([]byte, random.IntN(20))
		for i := range source {
			source[i] = alphabet[random.IntN(len(alphabet))]
		}
		checkLuaWords(t, string(source))
	}
}

func FuzzLuaWords(f *testing.F) {
	f.Add(`local a = b.c .. 'd\'e' ..f(1.5, ...)`)
	f.Fuzz(checkLuaWords)
}
