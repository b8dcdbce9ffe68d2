package nemesis

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/anishathalye/porcupine"
	"github.com/rabbitmq/amqp091-go"

	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/fence"
	"github.com/starintel/fencerider/leaseclient"
)

// What workers did and saw. Times are relative to the start of the run.
type (
	// grant is a lease that a worker got.
	grant struct {
		Target string
		Lease  string
		Token  uint64
		Call   time.Duration
		Return time.Duration
		Worker int
	}
	// write is a document or a message that a worker tried to write under a lease.
	write struct {
		Target  string
		Lease   string
		Token   uint64
		What    string
		ID      string
		Outcome string
		Call    time.Duration
		Return  time.Duration
		Worker  int
	}
	// revisionSeen is a revision of a document, as the database's feed showed it.
	revisionSeen struct {
		Seq   int
		Doc   string
		Rev   string
		Stamp fence.Stamp
	}
	// ended is a lease as the lease store remembers it. Its times are the store's.
	ended struct {
		Target, Lease       string
		Token               uint64
		Acquired, Ended     leaseclient.StoreTime
		StillActive, Forced bool
	}
	// clockShown says what the lease store's clock showed for a while, in milliseconds: either
	// the real time plus Ahead, or the fixed time Stands.
	clockShown struct {
		From, To, Ahead, Stands int64
	}
	// history is everything that the checkers judge.
	history struct {
		Grants    []grant
		Writes    []write
		Revisions []revisionSeen
		Leases    []ended
		Messages  []amqp091.Delivery
		// Documents are the documents and attachments that exist at the end. Members are the
		// members of the shared document at the end, and Chain is that document's revisions.
		Documents, Members map[string]bool
		Chain              []revisionSeen
		// Unstamped are revisions that carry no stamp. Forbidden maps the name of everything that
		// a worker tried to write without a lease to the way that the worker tried.
		Unstamped []string
		Forbidden map[string]string
		// Clock says what the lease store's clock showed during the run, from the start to the
		// end.
		Clock []clockShown
		// Losses are the times at which the lease store lost data.
		Losses []loss
		// Calm is the end of the last fault, and Targets are those that workers had asked for by then.
		Calm    time.Duration
		Targets []string
		// Unproved counts for each lease the unconfirmed messages that a worker's own user has published
		// before the first confirm of their connection.
		Unproved    map[string]int
		Quarantined []quarantined
	}
	// loss is the time of a data loss: At since the start of the run, and Real in milliseconds of
	// real time.
	loss struct {
		At   time.Duration
		Real int64
		// Restart is set if another run of the server has the data afterwards. Revived has the commits whose endings it lacks.
		Restart bool
		Revived []string
	}
)

// The outcomes of a write.
const (
	acknowledged = "acknowledged"
	refusedLost  = "refused"
	unknown      = "unknown"
)

// checker finds violations of one guarantee in a history.
type checker struct {
	name string
	find func(h *history) []string
}

// checkers judge every run.
var checkers = []checker{
	{"tokens rise: no lock gives a fencing token out twice or goes back", checkTokensIncrease},
	{"one holder: by the store's time no two leases of a target overlap", checkSingleHolder},
	{"inside its lease: no document was accepted before its lease began or after it ended", checkWritesWithinLease},
	{"documents in order: no lower token after a higher in the database's feed, nor in the history of the shared document", checkDocumentOrder},
	{"messages in order: no lower token after a higher in the queue, copies share commit ids", checkMessageOrder},
	{"nothing lost: every acknowledged document, member and message is there", checkNothingLost},
	{"no way round: nothing is there without a stamp, or that a worker tried without a lease", checkNoBypass},
	{"linearizable: acquisitions and writes of each target as one register saw them", linearizable},
	{"progress: after the last fault every lock takes a write within " + progressBound.String(), stuck},
	{"quarantine: it holds only writes whose cause the guarantees name", unexplainedQuarantine},
}

// spans returns the real times at which the lease store's clock may have shown an instant, or may
// have skipped the instant in a jump.
func (h *history) spans(t leaseclient.StoreTime) (out [][2]int64) {
	at := int64(t)
	for i, k := range h.Clock {
		begins := k.From + k.Ahead
		if k.Stands != 0 {
			begins = k.Stands
			if at >= k.Stands && at <= k.Stands+1 {
				out = append(out, [2]int64{k.From, k.To})
			}
		} else if real := at - k.Ahead; real >= k.From-1 && real <= k.To+1 {
			out = append(out, [2]int64{real, real})
		}
		if i > 0 {
			before := h.Clock[i-1]
			ended := before.To + before.Ahead
			if before.Stands != 0 {
				ended = before.Stands
			}
			if ended <= at && at <= begins {
				out = append(out, [2]int64{k.From, before.To})
			}
		}
	}
	return out
}

// mayPrecede reports whether instant a of the lease store's clock may have come before instant b, or at
// the same time.
func (h *history) mayPrecede(a, b leaseclient.StoreTime) bool {
	first, last := int64(1<<62), int64(-1)
	for _, s := range h.spans(a) {
		first = min(first, s[0])
	}
	for _, s := range h.spans(b) {
		last = max(last, s[1])
	}
	return first <= last
}

// invalidatedLeases returns the leases that the store may have forgotten before it accepted a write under
// them, in one of the given losses.
func (h *history) invalidatedLeases(losses []loss) map[string]bool {
	out := map[string]bool{}
	for _, loss := range losses {
		for _, g := range h.Grants {
			out[g.Lease] = out[g.Lease] || g.Call < loss.At
		}
		// The store may have forgotten a lease before any worker heard of the lease.
		for _, l := range h.Leases {
			for _, at := range h.spans(l.Acquired) {
				out[l.Lease] = out[l.Lease] || at[0] < loss.Real
			}
		}
	}
	for _, w := range h.Writes {
		if w.Outcome == acknowledged {
			delete(out, w.Lease)
		}
	}
	for _, r := range slices.Concat(h.Revisions, h.Chain) {
		delete(out, r.Stamp.LeaseID)
	}
	for _, m := range h.Messages {
		delete(out, leaseIn(m))
	}
	return out
}

// checkTokensIncrease compares the tokens that workers were granted, in the order of their requests. After a restart
// tokens continue above the reservation. So only a running store that loses keys may grant an unused token again.
func checkTokensIncrease(h *history) (out []string) {
	whileRunning := slices.DeleteFunc(slices.Clone(h.Losses), func(l loss) bool { return l.Restart })
	leases, invalidated := map[string]string{}, h.invalidatedLeases(whileRunning)
	byTarget := map[string][]grant{}
	for _, g := range h.Grants {
		if invalidated[g.Lease] {
			continue
		}
		key := fmt.Sprint(g.Target, "/", g.Token)
		if known, ok := leases[key]; ok && known != g.Lease {
			out = append(out, fmt.Sprintf("%s: token %d was given to %s and to %s", g.Target, g.Token, known, g.Lease))
		}
		leases[key] = g.Lease
		byTarget[g.Target] = append(byTarget[g.Target], g)
	}
	for _, l := range h.Leases {
		if invalidated[l.Lease] {
			continue
		}
		key := fmt.Sprint(l.Target, "/", l.Token)
		if known, ok := leases[key]; ok && known != l.Lease {
			out = append(out, fmt.Sprintf("%s: token %d is of %s and of %s", l.Target, l.Token, known, l.Lease))
		}
		leases[key] = l.Lease
	}
	for key, gs := range byTarget {
		slices.SortFunc(gs, func(a, b grant) int { return cmp.Compare(a.Call, b.Call) })
		for i, g := range gs {
			for _, before := range gs[:i] {
				if before.Return < g.Call && before.Token > g.Token {
					out = append(out, fmt.Sprintf("%s: token %d was given out after %d", key, g.Token, before.Token))
				}
			}
		}
	}
	return out
}

// leasesByKey groups the leases that the store remembers by target, in the order of their
// tokens.
func leasesByKey(h *history) map[string][]ended {
	out := map[string][]ended{}
	for _, l := range h.Leases {
		out[l.Target] = append(out[l.Target], l)
	}
	for _, ls := range out {
		slices.SortStableFunc(ls, func(a, b ended) int {
			return cmp.Or(cmp.Compare(a.Token, b.Token), cmp.Compare(a.Acquired, b.Acquired))
		})
	}
	return out
}

// replaced reports whether the store forgot lease l, under which nothing was committed, and has
// given out the token of lease before since. The two leases have nothing to do with each other.
func (h *history) replaced(before, l ended, invalidated map[string]bool) bool {
	return invalidated[l.Lease] && slices.ContainsFunc(h.Losses, func(loss loss) bool {
		return slices.ContainsFunc(h.spans(l.Acquired), func(s [2]int64) bool { return s[0] <= loss.Real }) &&
			(before.StillActive || slices.ContainsFunc(h.spans(before.Ended), func(s [2]int64) bool { return s[1] >= loss.Real }))
	})
}

func checkSingleHolder(h *history) (out []string) {
	invalidated := h.invalidatedLeases(h.Losses)
	for key, ls := range leasesByKey(h) {
		for i := 1; i < len(ls); i++ {
			before, l := ls[i-1], ls[i]
			switch {
			case h.replaced(before, l, invalidated):
			case before.StillActive:
				out = append(out, fmt.Sprintf("%s: token %d is active beside %d", key, before.Token, l.Token))
			case !h.mayPrecede(before.Ended, l.Acquired):
				out = append(out, fmt.Sprintf("%s: token %d began at %v, and %d ended at %v", key, l.Token, l.Acquired, before.Token, before.Ended))
			}
		}
	}
	return out
}

func checkWritesWithinLease(h *history) (out []string) {
	leases := map[string]ended{}
	for _, l := range h.Leases {
		leases[l.Lease] = l
	}
	for _, m := range h.Messages {
		if l, ok := leases[leaseIn(m)]; !ok || l.Token != uint64(harness.Token(m)) {
			out = append(out, fmt.Sprintf("message %s: of token %d and lease %s, which the store did not know so", m.Body, harness.Token(m), leaseIn(m)))
		}
	}
	for _, r := range slices.Concat(h.Revisions, h.Chain) {
		l, ok := leases[r.Stamp.LeaseID]
		switch {
		case !ok:
			out = append(out, fmt.Sprintf("%s: the store knows no lease %s", r.Doc, r.Stamp.LeaseID))
		case l.Token != r.Stamp.Token:
			out = append(out, fmt.Sprintf("%s: stamped with token %d of a lease with %d", r.Doc, r.Stamp.Token, l.Token))
		case !h.mayPrecede(l.Acquired, r.Stamp.AcceptedAt), !l.StillActive && !h.mayPrecede(r.Stamp.AcceptedAt, l.Ended):
			out = append(out, fmt.Sprintf("%s: accepted at %v under a lease from %v to %v", r.Doc, r.Stamp.AcceptedAt, l.Acquired, l.Ended))
		}
	}
	return out
}

func checkDocumentOrder(h *history) (out []string) {
	// Nothing excuses a late revision of the shared document, since it would be a conflict.
	feed := slices.DeleteFunc(slices.Clone(h.Revisions), func(r revisionSeen) bool { return h.lostItsRefusal(r.Stamp.CommitID, r.Doc) })
	for _, rs := range [][]revisionSeen{feed, h.Chain} {
		high := map[string]uint64{}
		for _, r := range rs {
			if r.Stamp.Token < high[r.Stamp.LockKey] {
				out = append(out, fmt.Sprintf("%s %s: token %d came after %d", r.Doc, r.Rev, r.Stamp.Token, high[r.Stamp.LockKey]))
			}
			high[r.Stamp.LockKey] = max(high[r.Stamp.LockKey], r.Stamp.Token)
		}
	}
	return out
}

func checkNoBypass(h *history) (out []string) {
	for _, rev := range h.Unstamped {
		out = append(out, rev+" has no stamp")
	}
	there := func(id string) {
		// An attachment is known by its own name, without that of its document.
		id = id[strings.LastIndexByte(id, '/')+1:]
		if how, ok := h.Forbidden[id]; ok {
			out = append(out, fmt.Sprintf("%s is there by %s", id, how))
		}
	}
	for id := range h.Documents {
		there(id)
	}
	for _, m := range h.Messages {
		there(string(m.Body))
	}
	return out
}

func checkMessageOrder(h *history) []string {
	excused := func(m amqp091.Delivery) bool { return h.lostItsRefusal(harness.CommitID(m), string(m.Body)) }
	return audit(slices.DeleteFunc(slices.Clone(h.Messages), excused), nil)
}

func checkNothingLost(h *history) (out []string) {
	there := map[string]bool{}
	for _, m := range h.Messages {
		there[string(m.Body)] = true
	}
	for _, w := range h.Writes {
		if w.Outcome != acknowledged {
			continue
		}
		ok := true
		switch w.What {
		case "message":
			ok = there[w.ID]
		case "member":
			ok = h.Members[w.ID]
		case "document":
			ok = h.Documents[w.ID]
		}
		if !ok {
			out = append(out, fmt.Sprintf("the %s %s was acknowledged under token %d and is not there", w.What, w.ID, w.Token))
		}
	}
	return out
}

// register models a target for its writers: a fencing token that only rises, and that every
// accepted write must carry. The model has no time, because a lease may expire at any moment. A
// refusal is therefore always right, and an acceptance is right only under the highest token.
var register = porcupine.Model{
	Init: func() any { return uint64(0) },
	Step: func(state, input, _ any) (bool, any) {
		high, in := state.(uint64), input.(step)
		if in.acquires {
			return in.token > high, in.token
		}
		return in.token == high, high
	},
	DescribeOperation: func(input, _ any) string {
		in := input.(step)
		if in.acquires {
			return fmt.Sprint("acquire -> ", in.token)
		}
		return fmt.Sprint("write under ", in.token)
	},
}

// step is one operation on a register.
type step struct {
	acquires bool
	token    uint64
}

// linearTime bounds the search for one target.
const linearTime = 20 * time.Second

func linearizable(h *history) (out []string) {
	ops := map[string][]porcupine.Operation{}
	add := func(key string, worker int, s step, call, ret time.Duration) {
		ops[key] = append(ops[key], porcupine.Operation{ClientId: worker, Input: s, Call: int64(call), Return: int64(ret)})
	}
	invalidated := h.invalidatedLeases(h.Losses)
	for _, g := range h.Grants {
		if !invalidated[g.Lease] {
			add(g.Target, g.Worker, step{true, g.Token}, g.Call, g.Return)
		}
	}
	for _, w := range h.Writes {
		// Only acknowledged writes count. A refusal may always come from an expired lease, and an
		// unknown write may have happened or not.
		if w.Outcome == acknowledged {
			add(w.Target, w.Worker, step{false, w.Token}, w.Call, w.Return)
		}
	}
	for key, os := range ops {
		switch porcupine.CheckOperationsTimeout(register, os, linearTime) {
		case porcupine.Ok:
		case porcupine.Unknown:
			out = append(out, fmt.Sprintf("%s: the search through %d operations did not end in %v", key, len(os), linearTime))
		case porcupine.Illegal:
			out = append(out, fmt.Sprintf("%s: no order of its %d operations is right", key, len(os)))
		}
	}
	return out
}

// validHistory returns a small history without a violation.
func validHistory() *history {
	message := func(body string, n int64, lease, commit string) amqp091.Delivery {
		return amqp091.Delivery{Body: []byte(body), Headers: amqp091.Table{
			fence.HeaderToken: n, fence.HeaderLeaseID: lease, fence.HeaderLockKey: "lock", fence.HeaderCommitID: commit,
		}}
	}
	seen := func(seq int, doc, lease string, token uint64, at leaseclient.StoreTime) revisionSeen {
		return revisionSeen{seq, doc, "1-a", fence.Stamp{LockKey: "lock", LeaseID: lease, Token: token, CommitID: "c", AcceptedAt: at}}
	}
	const ms = time.Millisecond
	return &history{
		Grants: []grant{{"t", "l1", 1, 0, 2 * ms, 1}, {"t", "l2", 2, 10 * ms, 30 * ms, 2}},
		Writes: []write{
			{"t", "l1", 1, "document", "d1", acknowledged, 3 * ms, 5 * ms, 1}, {"t", "l1", 1, "message", "m1", acknowledged, 6 * ms, 8 * ms, 1},
			// The first holder writes until the second lease begins, and is refused afterwards.
			{"t", "l1", 1, "member", "x1", acknowledged, 9 * ms, 20 * ms, 1}, {"t", "l1", 1, "document", "d0", refusedLost, 31 * ms, 33 * ms, 1},
			{"t", "l2", 2, "document", "d2", acknowledged, 31 * ms, 40 * ms, 2}, {"t", "l2", 2, "message", "m2", unknown, 41 * ms, 50 * ms, 2},
		},
		Leases:    []ended{{"t", "l1", 1, 100, 200, false, false}, {"t", "l2", 2, 200, 0, true, false}},
		Revisions: []revisionSeen{seen(1, "d1", "l1", 1, 110), seen(2, "shared", "l1", 1, 200), seen(3, "d2", "l2", 2, 210)},
		Messages:  []amqp091.Delivery{message("m1", 1, "l1", "c1"), message("m2", 2, "l2", "c2"), message("m1", 1, "l1", "c1")},
		Documents: map[string]bool{"d1": true, "d2": true}, Members: map[string]bool{"x1": true},
		Chain:     []revisionSeen{seen(0, "shared", "l1", 1, 190), seen(1, "shared", "l1", 1, 200)},
		Forbidden: map[string]string{"way1": "a way"}, Clock: []clockShown{{To: 1 << 60}},
	}
}

// TestCheckersFindWhatIsPlanted injects one violation at a time. The checker for that violation
// must find it, and no checker may find anything in a sound history.
func TestCheckersFindWhatIsPlanted(t *testing.T) {
	t.Parallel()
	for _, c := range checkers {
		if v := c.find(validHistory()); len(v) > 0 {
			t.Errorf("%s: a sound history has %q", c.name, v)
		}
	}
	for name, p := range map[string]struct {
		checker int
		inject  func(h *history)
	}{
		"a token is given out twice":                   {0, func(h *history) { h.Grants[1].Token = 1 }},
		"a token is given out twice, unseen":           {0, func(h *history) { h.Leases = append(h.Leases, ended{"t", "l9", 2, 150, 160, false, false}) }},
		"a token goes back":                            {0, func(h *history) { h.Grants[0].Token = 7 }},
		"two leases overlap":                           {1, func(h *history) { h.Leases[0].Ended = 201 }},
		"two leases are active":                        {1, func(h *history) { h.Leases[0].StillActive = true }},
		"accepted after the end":                       {2, func(h *history) { h.Revisions[1].Stamp.AcceptedAt = 201 }},
		"accepted before the beginning":                {2, func(h *history) { h.Revisions[2].Stamp.AcceptedAt = 199 }},
		"accepted under a lease that never was":        {2, func(h *history) { h.Revisions[0].Stamp.LeaseID = "l9" }},
		"accepted with another lease's token":          {2, func(h *history) { h.Revisions[0].Stamp.Token = 2 }},
		"a document of before overwrites":              {3, func(h *history) { h.Revisions = append(h.Revisions, h.Revisions[0]) }},
		"a message of before comes late":               {4, func(h *history) { h.Messages[2].Body = []byte("m3") }},
		"a message is there under two commits":         {4, func(h *history) { h.Messages[2].Headers[fence.HeaderCommitID] = "c9" }},
		"an older revision follows a newer one":        {3, func(h *history) { h.Chain[0].Stamp.Token = 2 }},
		"a message under a lease that never was":       {2, func(h *history) { h.Messages[1].Headers[fence.HeaderLeaseID] = "l9" }},
		"a document without a stamp":                   {6, func(h *history) { h.Unstamped = []string{"d3 1-a"} }},
		"a document that was tried without a lease":    {6, func(h *history) { h.Documents["way1"] = true }},
		"an attachment that was tried without a lease": {6, func(h *history) { h.Documents["d1/way1"] = true }},
		"a message that was tried without a lease":     {6, func(h *history) { h.Messages[0].Body = []byte("way1") }},
		"a document is lost":                           {5, func(h *history) { delete(h.Documents, "d1") }},
		"a member is lost":                             {5, func(h *history) { delete(h.Members, "x1") }},
		"a message is lost":                            {5, func(h *history) { h.Messages = h.Messages[1:2] }},
		"the holder before is accepted after another":  {7, func(h *history) { h.Writes[3].Outcome = acknowledged }},
		"a write is accepted before its acquisition":   {7, func(h *history) { h.Writes[4].Call, h.Writes[4].Return = 1, 2 }},
		"a lock takes no write after the last fault":   {8, func(h *history) { h.Targets, h.Calm = []string{"t"}, time.Hour }},
		"a lock takes its write too late":              {8, func(h *history) { h.Targets, h.Calm = []string{"t"}, -progressBound }},
		"a message of a proved right is in quarantine": {9, func(h *history) { h.Quarantined = []quarantined{{leaseclient.KindPublish, "l1"}} }},
		"a document is in quarantine": {9, func(h *history) {
			h.Unproved, h.Quarantined = map[string]int{"l1": 1}, []quarantined{{leaseclient.KindDocument, "l1"}}
		}},
	} {
		h := validHistory()
		p.inject(h)
		if len(checkers[p.checker].find(h)) == 0 {
			t.Errorf("%s: not found by %q", name, checkers[p.checker].name)
		}
	}
}

// TestCheckersAllowWhatTheStoreCannotHelp covers two events that are no violations: the store's
// clock is set back, and the store forgets a token before it accepts a write with the token.
// Everything beyond these two is still a violation.
func TestCheckersAllowWhatTheStoreCannotHelp(t *testing.T) {
	t.Parallel()
	find := func(h *history) (out []string) {
		for _, c := range checkers {
			out = append(out, c.find(h)...)
		}
		return out
	}
	// From 205 on the store's clock is 100 behind, so it shows 110 when the second lease begins.
	back := func() *history {
		h := validHistory()
		h.Clock = []clockShown{{To: 206}, {From: 205, To: 1 << 60, Ahead: -100}}
		h.Leases[1].Acquired, h.Revisions[2].Stamp.AcceptedAt = 110, 115
		return h
	}
	if v := find(back()); len(v) > 0 {
		t.Errorf("a clock that was set back: %q", v)
	}
	h := back()
	h.Leases[1].Acquired = 102
	if len(checkSingleHolder(h)) == 0 {
		t.Error("two leases overlap, whatever the clock showed")
	}
	h = back()
	h.Clock = nil
	if len(checkSingleHolder(h)) == 0 || len(checkWritesWithinLease(h)) == 0 {
		t.Error("times that the clock never showed are taken")
	}
	// Lease l0 had token 2 before the store forgot the lease.
	lost := func() *history {
		h := validHistory()
		h.Losses, h.Leases[1].Acquired = []loss{{At: 9 * time.Millisecond, Real: 201}}, 205
		h.Grants = append(h.Grants, grant{"t", "l0", 2, 8 * time.Millisecond, 8 * time.Millisecond, 3})
		h.Leases = append(h.Leases, ended{"t", "l0", 2, 200, 200, false, false})
		return h
	}
	if v := find(lost()); len(v) > 0 {
		t.Errorf("a token that nobody had committed with: %q", v)
	}
	h = lost()
	h.Writes = append(h.Writes, write{"t", "l0", 2, "document", "d1", acknowledged, 8 * time.Millisecond, 9 * time.Millisecond, 3})
	if len(checkTokensIncrease(h)) == 0 {
		t.Error("a token was given out again after a commit under it")
	}
	// Lease l9 was granted before the store forgot it, and l2 has a lower token since.
	later := func() *history {
		h := lost()
		h.Leases = append(h.Leases, ended{"t", "l9", 3, 200, 200, false, false})
		return h
	}
	if v := find(later()); len(v) > 0 {
		t.Errorf("a lower token after a loss: %q", v)
	}
	h = later()
	h.Losses = nil
	if len(checkSingleHolder(h)) == 0 {
		t.Error("a lower token is active beside a higher one, and nothing was forgotten")
	}
	h = lost()
	h.Losses = nil
	if len(checkTokensIncrease(h)) == 0 {
		t.Error("a token was given out twice, and nothing was forgotten")
	}
}
