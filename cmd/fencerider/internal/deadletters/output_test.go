package deadletters

import (
	"crypto/ecdh"
	"crypto/rand"
	"encoding/base64"
	"encoding/binary"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/cmd/fencerider/internal/setup/rabbitmq"
)

// linesFor returns the line with which scan.erl begins, and that of one letter.
func linesFor(t *testing.T, o *output, g given) (key, letter string) {
	t.Helper()
	encode := base64.StdEncoding.EncodeToString
	theirs, err := ecdh.P256().GenerateKey(rand.Reader)
	require.NoError(t, err)
	broker := &output{own: theirs}
	require.NoError(t, broker.agree(encode(o.own.PublicKey().Bytes())))
	m := g.message(t)
	properties := m.properties.Rewrite(func(string) bool { return false }, nil, "")
	head := slices.Concat([]byte("00112233445566ff"), m.bodySum, binary.BigEndian.AppendUint32(nil, uint32(m.size)), properties)
	plain := slices.Concat(sized(0, head)[1:], sized(0, m.body)[1:])
	return "key," + encode(theirs.PublicKey().Bytes()), "letters," + encode(broker.sealing.Seal(nil, nil, plain, nil))
}

func TestListIsWholeOrAnError(t *testing.T) {
	for text, isWhole := range map[string]bool{
		"a warning of Erlang\nKEY\nLETTER\nend,1": true,
		"KEY\nLETTER\nend,2":                      false,
		"KEY\nLETTER":                             false,
		"LETTER\nend,1":                           false,
		"KEY\nLETTER\nLETTER!\nend,1":             false,
		"KEY\nCUT\nend,1":                         false,
	} {
		o, err := newOutput(newFixture(t).Scan, task{})
		require.NoError(t, err)
		key, letter := linesFor(t, o, given{id: "job-1", body: "a body"})

		for line := range strings.SplitSeq(strings.NewReplacer("KEY", key, "LETTER", letter, "CUT", letter[:len(letter)-4]).Replace(text), "\n") {
			o.read(line)
		}
		letters, err := o.result()

		if isWhole {
			require.NoError(t, err)
			assert.Equal(t, "letter 00112233445566ff (id job-1)", letters[0].title())
		} else {
			require.ErrorIs(t, err, errIncomplete, text)
			assert.Empty(t, letters, text)
		}
	}
}

func TestLargestCallsFitIntoOneArgument(t *testing.T) {
	script := filepath.Join(t.TempDir(), "ctl")
	require.NoError(t, os.WriteFile(script, []byte("echo end,0; echo ok"), 0o600))
	way := Inside{Control: rabbitmq.Control{Line: "sh " + script}}

	for _, ids := range [][]string{
		slices.Repeat([]string{strings.Repeat("a", maxText)}, maxIDs),
		slices.Repeat([]string{"0123456789abcdef"}, maxNames),
	} {
		_, err := way.call(t.Context(), newFixture(t).Scan, task{}, request{verb: Drop, ids: ids})

		assert.NoError(t, err)
	}
}

func TestOneCallBoundsTheLettersInTheBrokersMemory(t *testing.T) {
	for bytes, want := range map[int]int{0: maxNames, maxBytes / 4: 4, 2 * maxBytes: 1} {
		assert.Len(t, firstNames(slices.Repeat([]Letter{{Bytes: bytes}}, 2*maxNames)), want, bytes)
	}
}

func FuzzOutputIsReadWithoutAPanic(f *testing.F) {
	f.Add("key,AAAA", []byte("\x00\x00\x00\x01\xff\xff\xff\xff"+strings.Repeat("s", 40)))
	f.Add("letters,AAAA", []byte("\x00\x00\x00\x36"+strings.Repeat("\x00", 58)))
	f.Fuzz(func(t *testing.T, line string, plain []byte) {
		o, err := newOutput(newFixture(t).Scan, task{})
		require.NoError(t, err)

		o.read(line)
		letters, _ := o.parseLetters(plain)

		assert.Empty(t, o.letters, "a letter without a key")
		assert.LessOrEqual(t, len(letters)*propertiesAt, len(plain))
	})
}
