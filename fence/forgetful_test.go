package fence

import (
	"fmt"
	"os"
	"slices"
	"strconv"
	"testing"

	"github.com/valkey-io/valkey-go"

	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/leaseclient/leasetest"
	"github.com/starintel/fencerider/leaseclient/valkeystore"
)

// memory is what the server holds of a namespace: its keys, each with its end and its content.
type memory map[string][2]string

// admin returns a function that asks the server as its administrator.
func (b *bench) admin(t *testing.T) func(args ...string) valkey.ValkeyResult {
	t.Helper()
	o, err := valkey.ParseURL(os.Getenv("FENCERIDER_TEST_VALKEY_ADMIN_URL"))
	if err != nil {
		t.Fatal(err)
	}
	o.DisableCache, o.ForceSingleClient, o.DisableRetry = true, true, true
	client, err := valkey.NewClient(o)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(client.Close)
	return func(args ...string) valkey.ValkeyResult {
		r := client.Do(t.Context(), client.B().Arbitrary(args...).Build())
		if r.Error() != nil {
			t.Fatalf("%s: %v", args[0], r.Error())
		}
		return r
	}
}

// text reads a text of the server.
func text(t *testing.T, r valkey.ValkeyResult) string {
	t.Helper()
	s, err := r.ToString()
	if err != nil {
		t.Fatal(err)
	}
	return s
}

// remember reads all that the server holds of the namespace.
func (b *bench) remember(t *testing.T, admin func(args ...string) valkey.ValkeyResult) memory {
	t.Helper()
	keys, err := admin("KEYS", "{"+b.ns+":*").AsStrSlice()
	if err != nil {
		t.Fatal(err)
	}
	m := make(memory)
	for _, k := range keys {
		ends, err := admin("PEXPIRETIME", k).AsInt64()
		if err != nil {
			t.Fatal(err)
		}
		m[k] = [2]string{strconv.FormatInt(max(0, ends), 10), text(t, admin("DUMP", k))}
	}
	return m
}

// forget has the server come back with an earlier memory, and say so.
func (b *bench) forget(t *testing.T, admin func(args ...string) valkey.ValkeyResult, m memory) {
	t.Helper()
	keys, err := admin("KEYS", "{"+b.ns+":*").AsStrSlice()
	if err != nil {
		t.Fatal(err)
	}
	now, err := admin("TIME").AsIntSlice()
	if err != nil {
		t.Fatal(err)
	}
	admin("MULTI")
	admin(append([]string{"DEL"}, keys...)...)
	for k, v := range m {
		admin("RESTORE", k, v[0], v[1], "ABSTTL")
	}
	for shard := range 2 {
		admin("HSET", fmt.Sprintf("{%s:s%d}:marker", b.ns, shard), "changed_at", strconv.FormatInt(now[0]*1000+now[1]/1000, 10))
	}
	admin("EXEC")
}

// TestEndingsThatWentAlongSurviveAForgetfulStore: the store comes back without the Begin that took endings
// along. What was finished is not sent again, and what was under way is.
func TestEndingsThatWentAlongSurviveAForgetfulStore(t *testing.T) {
	t.Parallel()
	for format := 1; format <= 2; format++ {
		t.Run(fmt.Sprint("format=", format), func(t *testing.T) {
			t.Parallel()
			b := realBench(t, format)
			admin := b.admin(t)
			r := &recorder{}
			c, _ := b.coordinator(t, r, -1)
			l := b.acquire(t, "one")
			accept := func(ids ...string) []*Accepted {
				t.Helper()
				commits := publishesOnce(ids...)
				as, err := c.Begin(t.Context(), l.Ref(), commits)
				if err != nil {
					t.Fatal(err)
				}
				return as
			}
			first := accept("a1", "a2", "a3")
			before := b.remember(t, admin)
			for _, a := range first {
				c.End(a, leaseclient.OutcomeConfirmed)
			}
			second := accept("b1", "b2")
			c.End(second[0], leaseclient.OutcomeConfirmed)
			if err := c.completions.drain(t.Context()); err != nil {
				t.Fatal(err)
			}
			b.forget(t, admin, before)
			// The connection broke, too, so its worker cannot tell what has arrived.
			got := c.Abandon(second[1]).Wait(t.Context())
			c.End(accept("c1")[0], leaseclient.OutcomeConfirmed)
			if sent := r.settled(); !slices.Equal(sent, []string{"b2"}) || got[0] != leaseclient.OutcomeConfirmed {
				t.Errorf("sent %v, and only b2 was not finished: %v", sent, got)
			}
			if err := c.Drain(t.Context()); err != nil {
				t.Fatal(err)
			}
			if left, err := b.store.LoggedOf(t.Context(), l.LockKey); err != nil || left.Total > 0 {
				t.Errorf("%d commits are left: %v", left.Total, err)
			}
		})
	}
}

// TestSettlementIsNotRepeatedWhenTheStoreForgetsIt: the store forgets that a settlement has ended commits, those of a
// process that is dead and one of its own.
func TestSettlementIsNotRepeatedWhenTheStoreForgetsIt(t *testing.T) {
	t.Parallel()
	b := realBench(t, valkeystore.LatestFormat)
	admin := b.admin(t)
	dead, stop := b.coordinator(t, &recorder{}, -1)
	l := b.acquire(t, "one")
	begin(t, dead, l, "a1", "a2")
	stop()
	r := &recorder{}
	c, _ := b.coordinator(t, r, -1)
	before := b.remember(t, admin)
	c.Abandon(begin(t, c, l, "b1")...).Wait(t.Context())
	b.forget(t, admin, before)
	c.End(begin(t, c, l, "c1")[0], leaseclient.OutcomeConfirmed)
	if sent := r.settled(); !slices.Equal(sent, []string{"a1", "a2", "b1"}) {
		t.Errorf("sent %v", sent)
	}
}

// TestSettlementWhoseEndGetsLostSendsNothingAgain: the store has not heard that the effect has arrived, and
// the settler knows it.
func TestSettlementWhoseEndGetsLostSendsNothingAgain(t *testing.T) {
	virtual(t, func(t *testing.T, b *bench) {
		dead, stop := b.coordinator(t, &recorder{}, -1)
		l := b.acquire(t, "one")
		a := begin(t, dead, l, "a1")[0]
		stop()
		leasetest.Eventually(t, "others may finish it", a.Late)
		r := &recorder{answer: func(leaseclient.Entry) (leaseclient.Outcome, error) {
			b.link.FailAt(1, false)
			return leaseclient.OutcomeConfirmed, nil
		}}
		c, _ := b.coordinator(t, r, -1)
		c.End(begin(t, c, l, "b1")[0], leaseclient.OutcomeConfirmed)
		if sent := r.settled(); !slices.Equal(sent, []string{"a1"}) || !b.link.Failed() {
			t.Errorf("sent %v", sent)
		}
	})
}
