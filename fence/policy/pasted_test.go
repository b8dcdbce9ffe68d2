package policy

import (
	"encoding/binary"
	"fmt"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/leaseclient/leasetest"
)

// pastedRunes is independent of the implementation's tables.
var pastedRunes = []rune("“”„‘’‚«»‹›″＂\u00a0\u202f\u2007\u2003\u2009\u3000\u200b\u200c\u200d\u200e\u202a\u2060\u2066\ufeff\u00ad" +
	"\u0085\u2028\u2029\u3164\u034f\ufe0f\u2800\U000e0041\u2010\u2011")

// everyYAMLStyle has each style of scalar and of collection. A comment begins with "# ".
const everyYAMLStyle = `# The shop's policy
version: 2 # the latest

rabbit:
  acks:
    - queue: "jobs #1" # quoted
      when: {type: [pay, 'it''s'], "header.task": ship}
      key: order_id
    # another queue
    - queue: >-
        mails
      key: "to\
        _address"
couch: {rules: [{database: shop,
  key: order_id}]}
`

func TestPastedCharacterIsRefusedAnywhereButInAComment(t *testing.T) {
	random := rand.New(rand.NewPCG(leasetest.Seed(t), 0))
	encodings := []func(string) string{
		func(s string) string { return s },
		func(s string) string { return "\ufeff" + s },
		func(s string) string { return strings.ReplaceAll(s, "\n", "\r\n") },
		func(s string) string { return strings.ReplaceAll(s, "\n", "\r") },
		func(s string) string { return inUTF16(binary.LittleEndian, s) },
		func(s string) string { return inUTF16(binary.BigEndian, s) },
	}
	for at := range len(everyYAMLStyle) + 1 {
		for range 8 {
			r, encode := pastedRunes[random.IntN(len(pastedRunes))], encodings[random.IntN(len(encodings))]
			before := everyYAMLStyle[:at]
			line := before[strings.LastIndex(before, "\n")+1:]
			inComment := strings.Contains(line, "# ") || strings.HasSuffix(line, "#") && everyYAMLStyle[at] == ' '
			if at == 0 && r == '\ufeff' || inComment && slices.Contains([]rune("\u0085\u2028\u2029"), r) {
				continue // A byte order mark, or a line break that ends the comment.
			}
			text := before + string(r) + everyYAMLStyle[at:]

			_, err := Parse([]byte(encode(text)), ParseOptions{Lenient: true})

			if inComment {
				require.NoError(t, err, "%+q", text)
				continue
			}
			require.ErrorContains(t, err, fmt.Sprintf("line %d: column %d has ", strings.Count(before, "\n")+1, len(line)+1), "%+q", text)
			require.ErrorContains(t, err, fmt.Sprintf("(%U)", r), "%+q", text)
		}
	}
}

func TestEscapedNameLoadsAndMatches(t *testing.T) {
	random := rand.New(rand.NewPCG(leasetest.Seed(t), 0))
	alphabet := slices.Concat(pastedRunes, []rune(`ab #"'é注ی❤`))
	for range 2000 {
		var name strings.Builder
		for range 1 + random.IntN(6) {
			name.WriteRune(alphabet[random.IntN(len(alphabet))])
		}

		p := withJobRules(t, Escape("{queue: "+strconv.Quote(name.String())+", key: id}"))

		require.Equal(t, []string{name.String()}, p.Names().Queues)
	}
}

func TestAdvisedRuleLoadsForNamesThatLookPasted(t *testing.T) {
	p := withJobRules(t, `{queue: jobs, when: {type: "today\u2019s"}, key: id}`)
	job := Delivery{Queue: "jobs", Type: "today’s", Body: []byte(`{"order":7}`)}
	_, lack := p.ResolveAck(job)
	advice := p.KeylessOf(job, lack, func() (map[string]string, bool) { return map[string]string{"body.order": "7"}, false }).hint("7").String()
	_, fields, _ := strings.Cut(strings.TrimSuffix(advice, "`"), "and set `")

	d, err := withJobRules(t, "{queue: jobs, "+fields+"}").ResolveAck(job)

	require.NoError(t, err)
	assert.Equal(t, "7", d.Identity.TargetID)
}

func TestOrdinaryNamesAreNotPasted(t *testing.T) {
	for _, name := range []string{"aufträge", "cafe\u0301", "заказы", "「注文」", "نامه\u200cها", "ශ්\u200dරී", "❤\ufe0f", "👩\u200d💻", "a–b"} {
		assert.True(t, withJobRules(t, "{queue: "+name+", key: id}").OnDelivery(name), name)
	}
}

func TestEachLineWithPastedTextIsReportedOnce(t *testing.T) {
	_, err := Parse([]byte("version: 2 # “fine”\nrabbit:\n  acks:\n    - queue: “orders-*”\n      key: \"\\u00a0id\u00a0\"\n"), ParseOptions{})

	assert.EqualError(t, err, "line 4: column 14 has the typographic quote “ (U+201C); replace it with a straight quote, "+
		"or, if it is intended, write \\u201C inside double quotes\n"+
		"line 5: column 21 has a non-breaking space (U+00A0); replace it with a regular space or remove it, "+
		"or, if it is intended, write \\u00A0 inside double quotes")
}

// The YAML parser stops at a line that is indented less than the first, and ignores the rest.
func TestPastedIndentationHidesNoRules(t *testing.T) {
	_, err := Parse([]byte("  version: 2\n\u00a0 rabbit: {acks: [{queue: jobs, key: id}]}\n"), ParseOptions{})

	assert.ErrorContains(t, err, "line 2: column 1 has a non-breaking space")
}
