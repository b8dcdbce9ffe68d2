package wire

import (
	"bytes"
	"encoding/binary"
	"slices"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestRepliesToAnOperatorAreReadWholeOrNotAtAll(t *testing.T) {
	counts := Frame(AppendMethod(nil, 1, QueueDeclareOK, append(AppendShort(nil, "jobs"), 0, 0, 1, 0, 0, 0, 0, 2))).Payload()
	getOK := Frame(AppendMethod(nil, 1, BasicGetOK, []byte{0, 0, 0, 0, 0, 0, 0, 9, 1, 1, 'x', 1, 'k', 0, 0, 0, 3})).Payload()

	ready, consumers, countsErr := ParseQueueCounts(counts)
	tag, remaining, getErr := ParseGetOK(getOK)

	assert.Equal(t, []any{256, 2, nil, uint64(9), 3, nil}, []any{ready, consumers, countsErr, tag, remaining, getErr})
	for end := range counts {
		_, _, err := ParseQueueCounts(counts[:end])
		assert.ErrorIs(t, err, ErrSyntax)
	}
	for end := range getOK {
		_, _, err := ParseGetOK(getOK[:end])
		assert.ErrorIs(t, err, ErrSyntax)
	}
}

// headersWithLongs has a large number of some type at each depth, and values that only look like it.
func headersWithLongs(numberType byte) []byte {
	number := binary.BigEndian.AppendUint64([]byte{numberType}, 1<<31)
	field := append(AppendShort(nil, "l"), number...)
	table := appendLong([]byte{'F'}, field)
	headers := slices.Concat(field, appendLong(append(AppendShort(nil, "in"), 'A'), slices.Concat(number, table)),
		AppendIntField(nil, "small", 1<<31-1), AppendTextsField(nil, "texts", []string{"l2345678l"}))
	return appendLong(binary.BigEndian.AppendUint16(nil, flagHeaders), headers)
}

func TestCapitalLongsRestoreWhatCelerysClientHasWritten(t *testing.T) {
	p, err := ParseProperties(headersWithLongs('l'))
	require.NoError(t, err)

	restored := p.WithCapitalLongs()

	assert.Equal(t, headersWithLongs('L'), restored.raw)
	assert.Equal(t, headersWithLongs('l'), p.raw, "the original is unchanged")
	assert.Nil(t, restored.WithCapitalLongs())
}

func FuzzCapitalLongsChangeOnlyTypes(f *testing.F) {
	f.Add(headersWithLongs('l'))
	f.Fuzz(func(t *testing.T, raw []byte) {
		p, err := ParseProperties(raw)
		if err != nil || p.WithCapitalLongs() == nil {
			return
		}
		changed := p.WithCapitalLongs().raw
		_, err = ParseProperties(changed)
		require.NoError(t, err)
		lower := func(b []byte) []byte { return bytes.ReplaceAll(b, []byte("L"), []byte("l")) }
		assert.Equal(t, lower(raw), lower(changed))
	})
}
