package policy

import (
	"os"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestStarIntelsPolicyTitlesEachKeyAndRefusesNone(t *testing.T) {
	file, err := os.ReadFile("../../deploy/policies/starintel.yaml")
	require.NoError(t, err)
	titled, err := Parse(file, ParseOptions{})
	require.NoError(t, err)
	plain, err := Parse([]byte(strings.Replace(string(file), " title:", " # title:", 1)), ParseOptions{})
	require.NoError(t, err)
	for body, want := range map[string]string{
		`{"_id": "shop-example-test"}`:                          "shop-example-test",
		`{"id": "https://Shop.test/a b?ü"}`:                     "https://Shop.test/a b?ü",
		`{"_id": "a\u001b[2J\n"}`:                               "a?[2J?",
		`{"_id": "` + strings.Repeat("x", maxJobID+1) + `"}`:    strings.Repeat("x", maxJobID),
		`{"_id": "` + strings.Repeat("x", maxRawValue+1) + `"}`: "",
	} {
		job := Delivery{Queue: "bbp.scan", Body: []byte(body)}
		without, err := plain.ResolveAck(job)
		require.NoError(t, err)

		with, err := titled.ResolveAck(job)

		require.NoError(t, err)
		assert.Equal(t, want, with.Title)
		with.Title = ""
		assert.Equal(t, without, with, "a rule without the field has no title, and the same lock")
	}
}

func TestTitleIsChecked(t *testing.T) {
	for fields, want := range map[string]string{
		`key: id, title: []`:                            "title: must list 1 to 8 alternatives",
		`key: id, title: "{doc.name}"`:                  "title:",
		`identity: {target_id: a}, title: "{header.a}"`: "title: can only be used in a rule with acquire: on_delivery",
	} {
		_, err := Parse([]byte("version: 2\nrabbit: {acks: [{queue: q, "+fields+"}]}"), ParseOptions{})

		assert.ErrorContains(t, err, want)
	}
}

func parseTitle(t *testing.T, title string) *Policy {
	t.Helper()
	p, err := Parse([]byte("version: 2\nrabbit: {acks: [{queue: q, key: order_id, title: "+title+"}]}"), ParseOptions{})
	require.NoError(t, err)
	return p
}

func TestConstantTitleLoadsWithAWarning(t *testing.T) {
	for title, advice := range map[string]string{
		`name`:                     `"{body.name}"`,
		`customer.name`:            `"{body.customer.name}"`,
		`body.name`:                `"{body.name}"`,
		`message_id`:               `"{message_id}"`,
		`the nightly report`:       `"{body.name}"`,
		`[label, "{body.name}"]`:   `"{body.label}"`,
		`["{body.name}", body.id]`: `"{body.id}"`,
		`["{body.name}", user_id]`: `"{body.user_id}"`,
	} {
		warnings := parseTitle(t, title).Warnings()

		require.Len(t, warnings, 1, title)
		assert.Regexp(t, `^line 2: .*\.title: ".*" is a constant`, warnings[0])
		assert.Contains(t, warnings[0], advice)
	}
	for _, title := range []string{`"order {body.name}"`, `["{body.name}", unnamed]`} {
		assert.Empty(t, parseTitle(t, title).Warnings(), title)
	}
}

func TestTitleShowsNoPasswordOfAURL(t *testing.T) {
	p := parseTitle(t, `"{body.url}"`)
	for url, want := range map[string]string{
		"https://app:hunter2@shop.test/a?id=7":                                      "https://***@shop.test/a?id=7",
		"https://app:" + strings.Repeat("hunter2", maxJobID/5) + "@shop.test":       "https://***@shop.test",
		"https://app:" + strings.Repeat("hunter2", maxSearchedTitle/5) + "@shop.de": "https://app:***",
	} {
		decision, err := p.ResolveAck(Delivery{Queue: "q", Body: []byte(`{"order_id": 7, "url": "` + url + `"}`)})

		require.NoError(t, err)
		assert.Equal(t, want, decision.Title)
	}
}
