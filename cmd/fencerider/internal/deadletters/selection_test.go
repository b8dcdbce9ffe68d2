package deadletters

import (
	"errors"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/leaseclient/leasetest"
)

func TestFilterSelectsMessagesMatchingAllFields(t *testing.T) {
	for name, c := range map[string]struct {
		filter Filter
		want   []int
	}{
		"since, to the second": {Filter{Since: hour(9)}, []int{1, 2, 3}},
		"until, to the second": {Filter{Until: hour(9)}, []int{0, 1}},
		"a kind with a star":   {Filter{Kind: "orders.*"}, []int{0, 1, 3}},
		"an error in any case": {Filter{Error: "keyerror"}, []int{0, 1, 2}},
		"all at once":          {Filter{Since: hour(9), Until: hour(11), Kind: "orders.*", Error: "KeyError"}, []int{1}},
	} {
		f := newFixture(t,
			testMessage{id: "a", kind: "orders.ship", deaths: rejected("jobs", hour(8))},
			testMessage{id: "b", kind: "orders.ship", deaths: rejected("jobs", hour(9))},
			testMessage{id: "c", kind: "mails.send", deaths: rejected("jobs", hour(10))},
			testMessage{id: "d", kind: "orders.bill", deaths: rejected("jobs", hour(11))})
		for id, text := range map[string]string{"a": "a KeyError", "b": "a KeyError", "c": "a KeyError", "d": "poison"} {
			f.addFailure("key", text, id, "")
		}

		require.NoError(t, f.ResendMatching(t.Context(), c.filter), name)

		assert.Equal(t, c.want, f.changed, name)
		assert.Equal(t, c.want, f.recorded, name)
	}
}

func TestFilterSkipsAndCountsUncertainMessage(t *testing.T) {
	again := died("jobs", "rejected", hour(9))
	again.count = 2
	for name, c := range map[string]struct {
		letter testMessage
		filter Filter
	}{
		"no time":                     {testMessage{}, Filter{Until: hour(12)}},
		"died again, until":           {testMessage{deaths: []death{again}}, Filter{Until: hour(11)}},
		"died again, perhaps since":   {testMessage{deaths: []death{again}}, Filter{Since: hour(10)}},
		"no failure is known":         {testMessage{id: "unknown", deaths: rejected("jobs", hour(9))}, Filter{Error: "KeyError"}},
		"it has expired in its queue": {testMessage{id: "failed before", deaths: []death{died("jobs", "expired", hour(9))}}, Filter{Error: "KeyError"}},
	} {
		f := newFixture(t, testMessage{id: "sure", deaths: rejected("jobs", hour(10))}, c.letter)
		f.addFailure("key", "KeyError", "sure", "")
		if c.letter.id == "failed before" {
			f.addFailure("key", "KeyError", c.letter.id, f.messages[1].Digest)
		}

		require.NoError(t, f.ResendMatching(t.Context(), c.filter), name)

		assert.Equal(t, []int{0}, f.changed, name)
		assert.Contains(t, f.remarks.String(), "time or failure is unknown: 1\n", name)
	}
}

func TestSinceMatchesRepeatedlyDeadLetteredMessageByFirstDeath(t *testing.T) {
	again := died("jobs", "rejected", hour(9))
	again.count = 2
	f := newFixture(t, testMessage{deaths: []death{again}})

	require.NoError(t, f.ResendMatching(t.Context(), Filter{Since: hour(8)}))

	assert.Equal(t, []int{0}, f.changed)
}

// sharedQueueMessages returns those of a queue that jobs and mails share.
func sharedQueueMessages() []testMessage {
	return []testMessage{
		{id: "own", deaths: rejected("jobs", noon)},
		{id: "mail", deaths: rejected("mails", noon)},
		{id: "parked", deaths: []death{died("wait", "expired", noon), died("jobs", "rejected", noon)}},
		{id: "parked mail", deaths: []death{died("wait", "expired", noon), died("mails", "rejected", noon)}},
		{id: "moved here", deaths: []death{died("jobs", "expired", noon), died("mails", "rejected", noon)}},
		{id: "bare"},
	}
}

func TestFilterSkipsMessagesOfOtherQueues(t *testing.T) {
	for dead, c := range map[string]struct {
		filter Filter
		want   []int
	}{
		"":          {Filter{Kind: "*"}, []int{0, 2, 4, 5}},
		"jobs.dead": {Filter{}, []int{0, 2, 4, 5}},
		"dlq":       {Filter{}, []int{0, 2, 4}},
	} {
		f := newFixture(t, sharedQueueMessages()...)
		f.DeadQueue = dead

		require.NoError(t, f.ResendMatching(t.Context(), c.filter), dead)

		assert.Equal(t, c.want, f.changed, dead)
		assert.Contains(t, f.remarks.String(), "not known to come from this queue: "+strconv.Itoa(6-len(c.want)), dead)
	}
}

func TestIDSelectsForeignMessageOnlyWithoutDeadQueueFlag(t *testing.T) {
	f := newFixture(t, sharedQueueMessages()...)
	f.DeadQueue = "dlq"

	require.ErrorContains(t, f.ApplyToIDs(t.Context(), Drop, []string{"own", "mail"}), "different queue, mails; nothing was changed")
	require.Empty(t, f.changed)
	require.NoError(t, f.ApplyToIDs(t.Context(), Drop, []string{"bare"}))
	f.DeadQueue = ""
	require.NoError(t, f.ApplyToIDs(t.Context(), Drop, []string{"mail"}))

	assert.Equal(t, []int{5, 1}, f.changed)
	assert.Contains(t, f.remarks.String(), "(id mail) was dead-lettered from queue mails")
}

func TestIDsSelectOneMessageEachInQueueOrder(t *testing.T) {
	equal := testMessage{id: "equal", deaths: rejected("jobs", noon)}
	f := newFixture(t, testMessage{body: "a"}, testMessage{body: "b", deaths: rejected("jobs", noon)}, equal, equal, testMessage{id: "stays"})

	err := f.ApplyToIDs(t.Context(), Resend, []string{"equal", f.messages[2].Name, f.messages[1].Digest, f.messages[0].Name})

	require.NoError(t, err)
	assert.Equal(t, []int{0, 1, 2}, f.changed)
}

func TestUnknownOrAmbiguousIDChangesNothing(t *testing.T) {
	f := newFixture(t, testMessage{id: "good"}, testMessage{id: "twice", body: "a"}, testMessage{id: "twice", body: "b"},
		testMessage{deaths: rejected("jobs", hour(8))}, testMessage{deaths: rejected("jobs", hour(9))})

	for id, want := range map[string]error{"typo": errUnknownID, "goo": errUnknownID, "twice": errSharedID, f.messages[3].Digest: errSharedID} {
		require.ErrorIs(t, f.ApplyToIDs(t.Context(), Drop, []string{"good", id}), want, id)
	}

	assert.Empty(t, f.changed)
}

func TestInvalidIDsAreRefusedBeforeScan(t *testing.T) {
	for want, ids := range map[string][]string{
		"select each message": nil,
		"--id is empty":       {""},
		"at most 100 IDs":     slices.Repeat([]string{"a"}, maxIDs+1),
		"at most 255 bytes":   {strings.Repeat("a", maxText+1)},
		"printable text":      {"a\x1b[2J"},
	} {
		assert.ErrorContains(t, CheckIDs(ids), want)
	}
}

func TestFilterWithoutAMatchOrWithoutItsJournalFails(t *testing.T) {
	f := newFixture(t, testMessage{kind: "ship"})

	require.ErrorContains(t, f.ResendMatching(t.Context(), Filter{Kind: "shi"}), "matches the selection; nothing was changed")

	f.journalErr = errors.New("no answer")
	require.ErrorIs(t, f.ResendMatching(t.Context(), Filter{Error: "a"}), errNoJournal)
	_, err := f.List(t.Context(), Filter{Error: "a"})
	require.ErrorIs(t, err, errNoJournal)
	assert.Empty(t, f.changed)
}

func TestExpiredTaskStaysUntilItIsDropped(t *testing.T) {
	task := func(id, expires string) testMessage {
		return testMessage{headers: []string{"task", "ship", "id", id, "expires", expires}}
	}
	f := newFixture(t, task("late", "2026-01-01T11:59:59.5"), task("early", "2026-01-01T11:30:00-01:00"),
		testMessage{headers: []string{"expires", "2001-01-01T00:00:00Z"}})

	err := f.ResendMatching(t.Context(), Filter{Kind: "*"})

	require.ErrorContains(t, err, "(id late): not resent, because the task has expired")
	require.Equal(t, []int{1, 2}, f.changed)

	require.NoError(t, f.ApplyToIDs(t.Context(), Drop, []string{"late"}))
	assert.Equal(t, []int{1, 2, 0}, f.changed)
}

func TestResendByErrorReportsMessagesMissingFromJournal(t *testing.T) {
	f := newFixture(t, testMessage{id: "oldest", deaths: rejected("jobs", hour(7))}, testMessage{id: "old", deaths: rejected("jobs", hour(8))},
		testMessage{id: "new", deaths: rejected("jobs", hour(9))})
	f.Printer.Progress = &f.out
	f.DryRun = true
	f.addFailure("key", "KeyError", "new", "")

	require.NoError(t, f.ResendMatching(t.Context(), Filter{Error: "KeyError"}))

	const last = `journal.*: 2; .*--since 2026-01-01T07:00:00Z --until 2026-01-01T08:00:00Z, and preview .*`
	assert.Regexp(t, last+`\n$`, f.out.String())
	assert.Regexp(t, last+`$`, f.ResendMatching(t.Context(), Filter{Error: "ValueError"}).Error())

	f.DryRun = false
	require.NoError(t, f.ResendMatching(t.Context(), Filter{Since: hour(7), Until: hour(8)}))
	assert.Equal(t, []int{0, 1}, f.changed, "the advice takes those letters")
}

func TestDryRunChangesAndAuditsNothing(t *testing.T) {
	f := newFixture(t, testMessage{id: "a"})
	f.DryRun = true

	require.NoError(t, f.ResendMatching(t.Context(), Filter{Kind: "*"}))

	assert.Regexp(t, `\(id a\): would be resent\ndry run: nothing was changed\n$`, f.out.String())
	assert.Empty(t, f.changed)
	assert.Empty(t, f.recorded)
}

func TestResendSelectsSameMessagesAsList(t *testing.T) {
	random := rand.New(rand.NewPCG(leasetest.Seed(t), 0))
	one := func(texts ...string) string { return texts[random.IntN(len(texts))] }
	matches := 0
	for range 200 {
		messages := make([]testMessage, 8)
		for i := range messages {
			messages[i] = testMessage{id: one("", "a", strconv.Itoa(i)), kind: one("ship", "bill"), body: one("x", "y")}
			for range random.IntN(3) {
				d := died(one("jobs", "jobs", "mails"), one("rejected", "rejected", "expired"), hour(random.IntN(12)))
				d.count += random.Int64N(2)
				messages[i].deaths = append(messages[i].deaths, d)
			}
		}
		f := newFixture(t, messages...)
		for _, msg := range f.messages {
			f.addFailure("key", one("KeyError", "poison"), msg.MessageID, msg.Digest)
		}
		filter := Filter{Since: hour(random.IntN(6)), Kind: one("", "s*"), Error: one("", "key")}

		listing, err := f.List(t.Context(), filter)
		require.NoError(t, err)
		err = f.ResendMatching(t.Context(), filter)

		require.Equal(t, positions(listing.Messages), f.changed)
		require.Equal(t, len(f.changed) == 0, err != nil, err)
		for _, msg := range listing.Messages {
			require.Equal(t, "jobs", msg.DiedIn)
			matches++
		}
	}
	assert.Greater(t, matches, 100)
}
