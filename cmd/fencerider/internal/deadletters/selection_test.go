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

func TestFilterTakesTheLettersThatFitAllOfItsFields(t *testing.T) {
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
			given{id: "a", kind: "orders.ship", deaths: rejected("jobs", hour(8))},
			given{id: "b", kind: "orders.ship", deaths: rejected("jobs", hour(9))},
			given{id: "c", kind: "mails.send", deaths: rejected("jobs", hour(10))},
			given{id: "d", kind: "orders.bill", deaths: rejected("jobs", hour(11))})
		for id, text := range map[string]string{"a": "a KeyError", "b": "a KeyError", "c": "a KeyError", "d": "poison"} {
			f.fails("key", text, id, "")
		}

		require.NoError(t, f.ResendFitting(t.Context(), c.filter), name)

		assert.Equal(t, c.want, f.changed, name)
		assert.Equal(t, c.want, f.recorded, name)
	}
}

func TestFilterLeavesOutAndCountsALetterInDoubt(t *testing.T) {
	again := died("jobs", "rejected", hour(9))
	again.count = 2
	for name, c := range map[string]struct {
		letter given
		filter Filter
	}{
		"no time":                     {given{}, Filter{Until: hour(12)}},
		"died again, until":           {given{deaths: []death{again}}, Filter{Until: hour(11)}},
		"died again, perhaps since":   {given{deaths: []death{again}}, Filter{Since: hour(10)}},
		"no failure is known":         {given{id: "unknown", deaths: rejected("jobs", hour(9))}, Filter{Error: "KeyError"}},
		"it has expired in its queue": {given{id: "failed before", deaths: []death{died("jobs", "expired", hour(9))}}, Filter{Error: "KeyError"}},
	} {
		f := newFixture(t, given{id: "sure", deaths: rejected("jobs", hour(10))}, c.letter)
		f.fails("key", "KeyError", "sure", "")
		if c.letter.id == "failed before" {
			f.fails("key", "KeyError", c.letter.id, f.letters[1].Digest)
		}

		require.NoError(t, f.ResendFitting(t.Context(), c.filter), name)

		assert.Equal(t, []int{0}, f.changed, name)
		assert.Contains(t, f.remarks.String(), "time or failure is unknown: 1\n", name)
	}
}

func TestLetterThatHasDiedAgainIsCertainToBeSinceItsFirstDeath(t *testing.T) {
	again := died("jobs", "rejected", hour(9))
	again.count = 2
	f := newFixture(t, given{deaths: []death{again}})

	require.NoError(t, f.ResendFitting(t.Context(), Filter{Since: hour(8)}))

	assert.Equal(t, []int{0}, f.changed)
}

// sharedLetters returns those of a queue that jobs and mails share.
func sharedLetters() []given {
	return []given{
		{id: "own", deaths: rejected("jobs", noon)},
		{id: "mail", deaths: rejected("mails", noon)},
		{id: "parked", deaths: []death{died("wait", "expired", noon), died("jobs", "rejected", noon)}},
		{id: "parked mail", deaths: []death{died("wait", "expired", noon), died("mails", "rejected", noon)}},
		{id: "moved here", deaths: []death{died("jobs", "expired", noon), died("mails", "rejected", noon)}},
		{id: "bare"},
	}
}

func TestFilterTakesNoLetterOfAnotherQueue(t *testing.T) {
	for dead, c := range map[string]struct {
		filter Filter
		want   []int
	}{
		"":          {Filter{Kind: "*"}, []int{0, 2, 4, 5}},
		"jobs.dead": {Filter{}, []int{0, 2, 4, 5}},
		"dlq":       {Filter{}, []int{0, 2, 4}},
	} {
		f := newFixture(t, sharedLetters()...)
		f.DeadQueue = dead

		require.NoError(t, f.ResendFitting(t.Context(), c.filter), dead)

		assert.Equal(t, c.want, f.changed, dead)
		assert.Contains(t, f.remarks.String(), "not known to have died in this queue: "+strconv.Itoa(6-len(c.want)), dead)
	}
}

func TestIDNamesALetterOfAnotherQueueOnlyWithoutTheDeadQueueFlag(t *testing.T) {
	f := newFixture(t, sharedLetters()...)
	f.DeadQueue = "dlq"

	require.ErrorContains(t, f.ChangeNamed(t.Context(), Drop, []string{"own", "mail"}), "has died in the queue mails; nothing was changed")
	require.Empty(t, f.changed)
	require.NoError(t, f.ChangeNamed(t.Context(), Drop, []string{"bare"}))
	f.DeadQueue = ""
	require.NoError(t, f.ChangeNamed(t.Context(), Drop, []string{"mail"}))

	assert.Equal(t, []int{5, 1}, f.changed)
	assert.Contains(t, f.remarks.String(), "(id mail) has died in the queue mails")
}

func TestIDsTakeOneLetterEachInTheOrderOfTheQueue(t *testing.T) {
	equal := given{id: "equal", deaths: rejected("jobs", noon)}
	f := newFixture(t, given{body: "a"}, given{body: "b", deaths: rejected("jobs", noon)}, equal, equal, given{id: "stays"})

	err := f.ChangeNamed(t.Context(), Resend, []string{"equal", f.letters[2].Name, f.letters[1].Digest, f.letters[0].Name})

	require.NoError(t, err)
	assert.Equal(t, []int{0, 1, 2}, f.changed)
}

func TestIDThatFitsNoLetterOrDifferentOnesChangesNothing(t *testing.T) {
	f := newFixture(t, given{id: "good"}, given{id: "twice", body: "a"}, given{id: "twice", body: "b"},
		given{deaths: rejected("jobs", hour(8))}, given{deaths: rejected("jobs", hour(9))})

	for id, want := range map[string]error{"typo": errUnknownID, "goo": errUnknownID, "twice": errSharedID, f.letters[3].Digest: errSharedID} {
		require.ErrorIs(t, f.ChangeNamed(t.Context(), Drop, []string{"good", id}), want, id)
	}

	assert.Empty(t, f.changed)
}

func TestOddIDsAreRefusedBeforeAScan(t *testing.T) {
	for want, ids := range map[string][]string{
		"name each letter":    nil,
		"--id is empty":       {""},
		"at most 100 letters": slices.Repeat([]string{"a"}, maxIDs+1),
		"at most 255 bytes":   {strings.Repeat("a", maxText+1)},
		"printable text":      {"a\x1b[2J"},
	} {
		assert.ErrorContains(t, CheckIDs(ids), want)
	}
}

func TestFilterWithoutAMatchOrWithoutItsJournalFails(t *testing.T) {
	f := newFixture(t, given{kind: "ship"})

	require.ErrorContains(t, f.ResendFitting(t.Context(), Filter{Kind: "shi"}), "no dead letter fits; nothing was changed")

	f.journalErr = errors.New("no answer")
	require.ErrorIs(t, f.ResendFitting(t.Context(), Filter{Error: "a"}), errNoJournal)
	_, err := f.List(t.Context(), Filter{Error: "a"})
	require.ErrorIs(t, err, errNoJournal)
	assert.Empty(t, f.changed)
}

func TestExpiredTaskStaysUntilItIsDropped(t *testing.T) {
	task := func(id, expires string) given {
		return given{headers: []string{"task", "ship", "id", id, "expires", expires}}
	}
	f := newFixture(t, task("late", "2026-01-01T11:59:59.5"), task("early", "2026-01-01T11:30:00-01:00"),
		given{headers: []string{"expires", "2001-01-01T00:00:00Z"}})

	err := f.ResendFitting(t.Context(), Filter{Kind: "*"})

	require.ErrorContains(t, err, "(id late): stays, since Celery would discard")
	require.Equal(t, []int{1, 2}, f.changed)

	require.NoError(t, f.ChangeNamed(t.Context(), Drop, []string{"late"}))
	assert.Equal(t, []int{1, 2, 0}, f.changed)
}

func TestResendByErrorEndsWithTheLettersThatTheJournalHasForgotten(t *testing.T) {
	f := newFixture(t, given{id: "oldest", deaths: rejected("jobs", hour(7))}, given{id: "old", deaths: rejected("jobs", hour(8))},
		given{id: "new", deaths: rejected("jobs", hour(9))})
	f.Printer.Progress = &f.out
	f.DryRun = true
	f.fails("key", "KeyError", "new", "")

	require.NoError(t, f.ResendFitting(t.Context(), Filter{Error: "KeyError"}))

	const last = `journal.*: 2; .*--since 2026-01-01T07:00:00Z --until 2026-01-01T08:00:00Z in place of --error .*`
	assert.Regexp(t, last+`\n$`, f.out.String())
	assert.Regexp(t, last+`$`, f.ResendFitting(t.Context(), Filter{Error: "ValueError"}).Error())

	f.DryRun = false
	require.NoError(t, f.ResendFitting(t.Context(), Filter{Since: hour(7), Until: hour(8)}))
	assert.Equal(t, []int{0, 1}, f.changed, "the advice takes those letters")
}

func TestDryRunChangesAndAuditsNothing(t *testing.T) {
	f := newFixture(t, given{id: "a"})
	f.DryRun = true

	require.NoError(t, f.ResendFitting(t.Context(), Filter{Kind: "*"}))

	assert.Regexp(t, `\(id a\): would be sent again\ndry run: nothing was changed\n$`, f.out.String())
	assert.Empty(t, f.changed)
	assert.Empty(t, f.recorded)
}

func TestResendTakesWhatTheListShows(t *testing.T) {
	random := rand.New(rand.NewPCG(leasetest.Seed(t), 0))
	one := func(texts ...string) string { return texts[random.IntN(len(texts))] }
	matches := 0
	for range 200 {
		letters := make([]given, 8)
		for i := range letters {
			letters[i] = given{id: one("", "a", strconv.Itoa(i)), kind: one("ship", "bill"), body: one("x", "y")}
			for range random.IntN(3) {
				d := died(one("jobs", "jobs", "mails"), one("rejected", "rejected", "expired"), hour(random.IntN(12)))
				d.count += random.Int64N(2)
				letters[i].deaths = append(letters[i].deaths, d)
			}
		}
		f := newFixture(t, letters...)
		for _, l := range f.letters {
			f.fails("key", one("KeyError", "poison"), l.MessageID, l.Digest)
		}
		filter := Filter{Since: hour(random.IntN(6)), Kind: one("", "s*"), Error: one("", "key")}

		listing, err := f.List(t.Context(), filter)
		require.NoError(t, err)
		err = f.ResendFitting(t.Context(), filter)

		require.Equal(t, places(listing.Letters), f.changed)
		require.Equal(t, len(f.changed) == 0, err != nil, err)
		for _, l := range listing.Letters {
			require.Equal(t, "jobs", l.DiedIn)
			matches++
		}
	}
	assert.Greater(t, matches, 100)
}
