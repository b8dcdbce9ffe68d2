package deadletters

import (
	"encoding/binary"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/fence/policy"
	"github.com/starintel/fencerider/proxy/journal"
	"github.com/starintel/fencerider/rabbit/dispatch"
	"github.com/starintel/fencerider/rabbit/wire"
)

// shows returns the key and the failure of each letter in the list.
func (f *fixture) shows(t *testing.T) (shown []string) {
	t.Helper()
	listing, err := f.List(t.Context(), Filter{})
	require.NoError(t, err)
	for _, l := range listing.Letters {
		shown = append(shown, strings.TrimSpace(l.Key+" "+l.LatestFailure))
	}
	return shown
}

func TestLetterGetsTheLatestFailureOfItsID(t *testing.T) {
	f := newFixture(t, given{id: "a"}, given{id: "a long id"}, given{id: "b"}, given{})
	f.fails("other", "in another queue", "a", "").Queue = "mails"
	f.fails("other", "in another virtual host", "a", "").VHost = "shop"
	f.fails("other", "suspected", "a", "").Suspects = "a or b"
	f.fails("other", "nameless", "", "")
	f.fails("order-1", "latest", "a", "")
	f.fails("order-2", "cut", "a long"+journal.Cut, "")
	f.fails("", "under a wrong policy", "a", "")

	assert.Equal(t, []string{"order-1 latest", "order-2 cut", "", ""}, f.shows(t))
}

func TestLetterWithoutAnIDOfItsOwnGetsTheFailureOfItsDigest(t *testing.T) {
	letter := func(id, body string) given { return given{id: id, body: body, deaths: rejected("jobs", noon)} }
	digestAtSidecar := func(id, body string) string {
		job := policy.Delivery{Queue: "jobs", RoutingKey: "jobs", MessageID: id, Body: []byte(body)}
		return dispatch.DigestOf(job, given{id: id}.message(t).properties)
	}
	f := newFixture(t, letter("", "a"), letter("1", "b"), letter("1", "c"), letter("1", "d"))
	f.fails("order-a", "first", "", digestAtSidecar("", "a"))
	f.fails("order-b", "second", "1", digestAtSidecar("1", "b"))
	f.fails("order-c", "third", "1", digestAtSidecar("1", "c"))

	assert.Equal(t, []string{"order-a first", "order-b second", "order-c third", ""}, f.shows(t))
}

func TestLetterShowsNothingOfAnotherJob(t *testing.T) {
	t.Run("its id has runs of two keys", func(t *testing.T) {
		f := newFixture(t, given{id: "1"})
		f.fails("order-1", "one", "1", "")
		f.fails("order-2", "other", "1", "")

		assert.Equal(t, []string{""}, f.shows(t))
	})
	t.Run("another letter has its id", func(t *testing.T) {
		f := newFixture(t, given{id: "1", body: "a"}, given{id: "1", body: "b"})
		f.fails("order-1", "of one of them", "1", "")

		assert.Equal(t, []string{"", ""}, f.shows(t))
	})
	t.Run("a job that is no letter has its id", func(t *testing.T) {
		f := newFixture(t, given{id: "1", deaths: rejected("jobs", noon)})
		f.fails("order-1", "of a later job", "1", "another digest")
		f.fails("order-1", "its own", "1", f.letters[0].Digest)

		assert.Equal(t, []string{"order-1 its own"}, f.shows(t))
	})
	t.Run("it has expired, and an earlier job had its id", func(t *testing.T) {
		f := newFixture(t, given{id: "1", deaths: []death{died("jobs", "expired", noon)}})
		f.fails("order-1", "of the earlier job", "1", "")

		assert.Equal(t, []string{""}, f.shows(t))
	})
	t.Run("its key is in a header that the digest omits", func(t *testing.T) {
		withKey := func(key string) given { return given{headers: []string{"x-key", key}, deaths: rejected("jobs", noon)} }
		f := newFixture(t, withKey("order-1"), withKey("order-2"))
		f.fails("order-1", "of the first", "", f.letters[0].Digest)

		assert.Equal(t, []string{"", ""}, f.shows(t))
	})
}

func TestIDFindsTheRunsAfterADelay(t *testing.T) {
	again := died("jobs", "rejected", noon)
	again.count = 2
	f := newFixture(t, given{id: "1", deaths: []death{again, died("wait", "expired", noon)}})
	f.fails("order-1", "after the delay", "1", "digest with another routing key")
	f.fails("order-1", "before the delay", "1", f.letters[0].Digest)

	assert.Equal(t, []string{"order-1 after the delay"}, f.shows(t))
}

func TestErrorOfAnotherJobWithTheSameIDSelectsNoLetter(t *testing.T) {
	f := newFixture(t, given{id: "7", body: "poison", deaths: rejected("jobs", noon)})
	f.fails("order-7", "KeyError", "7", "digest of a later job")
	f.fails("order-7", "ValueError", "7", f.letters[0].Digest)

	assert.Equal(t, []string{"order-7 ValueError"}, f.shows(t))
	assert.ErrorContains(t, f.ResendFitting(t.Context(), Filter{Error: "KeyError"}), "no dead letter fits")
	assert.NoError(t, f.ResendFitting(t.Context(), Filter{Error: "ValueError"}))
}

func TestLetterWhoseCCTheBrokerHasRemovedKeepsItsFailure(t *testing.T) {
	death := died("jobs", "rejected", noon)
	death.keys = append(death.keys, "copy")
	f := newFixture(t, given{id: "7", body: "copied", deaths: deaths{death}})
	f.fails("order-7", "ValueError", "7", "digest with the header CC")

	assert.Equal(t, []string{"order-7 ValueError"}, f.shows(t))

	f.fails("order-7", "KeyError", "7", "digest of another job")

	assert.ErrorContains(t, f.ResendFitting(t.Context(), Filter{Error: "ValueError"}), "no dead letter fits")
}

func TestListShowsTheTitleOfAJob(t *testing.T) {
	f := newFixture(t, given{id: "a"}, given{id: "b"})
	f.fails("5f3a", "KeyError", "a", "").Title = "shop.test"
	f.fails("77c1", "KeyError", "b", "")
	var table strings.Builder

	listing, err := f.List(t.Context(), Filter{})
	require.NoError(t, err)
	require.NoError(t, listing.Print(&table))

	assert.Regexp(t, `KEY +TITLE +LATEST FAILURE\n.* 5f3a +shop.test +KeyError\n.* 77c1 +- +KeyError\n`, table.String())
}

func TestDigestOfAJobSurvivesTheBrokersChangeOfANumbersType(t *testing.T) {
	withType := func(numberType byte) []byte {
		number := binary.BigEndian.AppendUint64([]byte{numberType}, 1_800_000_000_000)
		nested := append(wire.AppendShort(nil, "stamps"), sized('A', number)...)
		return slices.Concat(wire.AppendShort(nil, "sent_at"), number, nested, wire.AppendIntField(nil, "small", 7))
	}
	for _, ofProducer := range []byte{'L', 'l'} {
		job := policy.Delivery{Queue: "jobs", RoutingKey: "jobs", Body: []byte("a")}
		atSidecar := dispatch.DigestOf(job, given{fields: withType(ofProducer)}.message(t).properties)
		f := newFixture(t, given{body: "a", fields: withType('l'), deaths: rejected("jobs", noon)})
		f.fails("order-1", "KeyError", "", atSidecar)

		assert.Equal(t, []string{"order-1 KeyError"}, f.shows(t))
		assert.NoError(t, f.ChangeNamed(t.Context(), Drop, []string{atSidecar}))
	}
}
