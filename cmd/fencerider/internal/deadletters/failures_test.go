package deadletters

import (
	"encoding/binary"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/fence/jobs"
	"github.com/starintel/fencerider/fence/policy"
	"github.com/starintel/fencerider/proxy/journal"
	"github.com/starintel/fencerider/rabbit/dispatch"
	"github.com/starintel/fencerider/rabbit/wire"
)

// listedFailures returns the key and the failure of each letter in the list.
func (f *fixture) listedFailures(t *testing.T) (shown []string) {
	t.Helper()
	listing, err := f.List(t.Context(), Filter{})
	require.NoError(t, err)
	for _, msg := range listing.Messages {
		shown = append(shown, strings.TrimSpace(msg.Key+" "+msg.LatestFailure))
	}
	return shown
}

func TestMessageGetsLatestFailureByID(t *testing.T) {
	f := newFixture(t, testMessage{id: "a"}, testMessage{id: "a long id"}, testMessage{id: "b"}, testMessage{})
	f.addFailure("other", "in another queue", "a", "").Queue = "mails"
	f.addFailure("other", "in another virtual host", "a", "").VHost = "shop"
	f.addFailure("other", "suspected", "a", "").Suspects = "a or b"
	f.addFailure("other", "nameless", "", "")
	f.addFailure("order-1", "of a retry on a host whose clock is ahead", "a", "").Outcome = jobs.Retried
	f.addFailure("order-1", "latest", "a", "")
	f.addFailure("order-2", "cut", "a long"+journal.Ellipsis, "")
	f.addFailure("", "under a wrong policy", "a", "")

	assert.Equal(t, []string{"order-1 latest", "order-2 cut", "", ""}, f.listedFailures(t))
}

func TestMessageWithoutUniqueIDGetsFailureByDigest(t *testing.T) {
	msg := func(id, body string) testMessage {
		return testMessage{id: id, body: body, deaths: rejected("jobs", noon)}
	}
	digestAtSidecar := func(id, body string) string {
		job := policy.Delivery{Queue: "jobs", RoutingKey: "jobs", MessageID: id, Body: []byte(body)}
		return dispatch.DigestOf(job, testMessage{id: id}.message(t).properties)
	}
	f := newFixture(t, msg("", "a"), msg("1", "b"), msg("1", "c"), msg("1", "d"))
	f.addFailure("order-a", "first", "", digestAtSidecar("", "a"))
	f.addFailure("order-b", "second", "1", digestAtSidecar("1", "b"))
	f.addFailure("order-c", "third", "1", digestAtSidecar("1", "c"))

	assert.Equal(t, []string{"order-a first", "order-b second", "order-c third", ""}, f.listedFailures(t))
}

func TestMessageShowsNoFailureOfAnotherJob(t *testing.T) {
	t.Run("its id has runs of two keys", func(t *testing.T) {
		f := newFixture(t, testMessage{id: "1"})
		f.addFailure("order-1", "one", "1", "")
		f.addFailure("order-2", "other", "1", "")

		assert.Equal(t, []string{""}, f.listedFailures(t))
	})
	t.Run("another letter has its id", func(t *testing.T) {
		f := newFixture(t, testMessage{id: "1", body: "a"}, testMessage{id: "1", body: "b"})
		f.addFailure("order-1", "of one of them", "1", "")

		assert.Equal(t, []string{"", ""}, f.listedFailures(t))
	})
	t.Run("a job that is no letter has its id", func(t *testing.T) {
		f := newFixture(t, testMessage{id: "1", deaths: rejected("jobs", noon)})
		f.addFailure("order-1", "of a later job", "1", "another digest")
		f.addFailure("order-1", "its own", "1", f.messages[0].Digest)

		assert.Equal(t, []string{"order-1 its own"}, f.listedFailures(t))
	})
	t.Run("it has expired, and an earlier job had its id", func(t *testing.T) {
		f := newFixture(t, testMessage{id: "1", deaths: []death{died("jobs", "expired", noon)}})
		f.addFailure("order-1", "of the earlier job", "1", "")

		assert.Equal(t, []string{""}, f.listedFailures(t))
	})
	t.Run("its key is in a header that the digest omits", func(t *testing.T) {
		withKey := func(key string) testMessage {
			return testMessage{headers: []string{"x-key", key}, deaths: rejected("jobs", noon)}
		}
		f := newFixture(t, withKey("order-1"), withKey("order-2"))
		f.addFailure("order-1", "of the first", "", f.messages[0].Digest)

		assert.Equal(t, []string{"", ""}, f.listedFailures(t))
	})
}

func TestIDFindsAttemptsAfterDelay(t *testing.T) {
	again := died("jobs", "rejected", noon)
	again.count = 2
	f := newFixture(t, testMessage{id: "1", deaths: []death{again, died("wait", "expired", noon)}})
	f.addFailure("order-1", "after the delay", "1", "digest with another routing key")
	f.addFailure("order-1", "before the delay", "1", f.messages[0].Digest)

	assert.Equal(t, []string{"order-1 after the delay"}, f.listedFailures(t))
}

func TestErrorOfAnotherJobWithSameIDSelectsNoMessage(t *testing.T) {
	f := newFixture(t, testMessage{id: "7", body: "poison", deaths: rejected("jobs", noon)})
	f.addFailure("order-7", "KeyError", "7", "digest of a later job")
	f.addFailure("order-7", "ValueError", "7", f.messages[0].Digest)

	assert.Equal(t, []string{"order-7 ValueError"}, f.listedFailures(t))
	assert.ErrorContains(t, f.ResendMatching(t.Context(), Filter{Error: "KeyError"}), "no dead-lettered message matches the selection")
	assert.NoError(t, f.ResendMatching(t.Context(), Filter{Error: "ValueError"}))
}

func TestMessageKeepsFailureWhenBrokerRemovesCC(t *testing.T) {
	death := died("jobs", "rejected", noon)
	death.keys = append(death.keys, "copy")
	f := newFixture(t, testMessage{id: "7", body: "copied", deaths: deaths{death}})
	f.addFailure("order-7", "ValueError", "7", "digest with the header CC")

	assert.Equal(t, []string{"order-7 ValueError"}, f.listedFailures(t))

	f.addFailure("order-7", "KeyError", "7", "digest of another job")

	assert.ErrorContains(t, f.ResendMatching(t.Context(), Filter{Error: "ValueError"}), "no dead-lettered message matches the selection")
}

func TestListShowsTheTitleOfAJob(t *testing.T) {
	f := newFixture(t, testMessage{id: "a"}, testMessage{id: "b"})
	f.addFailure("5f3a", "KeyError", "a", "").Title = "shop.test"
	f.addFailure("77c1", "KeyError", "b", "")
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
		atSidecar := dispatch.DigestOf(job, testMessage{fields: withType(ofProducer)}.message(t).properties)
		f := newFixture(t, testMessage{body: "a", fields: withType('l'), deaths: rejected("jobs", noon)})
		f.addFailure("order-1", "KeyError", "", atSidecar)

		assert.Equal(t, []string{"order-1 KeyError"}, f.listedFailures(t))
		assert.NoError(t, f.ApplyToIDs(t.Context(), Drop, []string{atSidecar}))
	}
}
