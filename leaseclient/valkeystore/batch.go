package valkeystore

import (
	"bytes"
	"cmp"
	"context"
	"crypto/sha1"
	"encoding/hex"
	"errors"
	"fmt"
	"strconv"
	"strings"

	"github.com/starintel/fencerider/leaseclient"
)

// batch is one log entry for all commits of a Begin. scripts/lib/batch.lua describes its format.
type batch struct {
	id      string
	text    string
	payload string
	count   int
}

// batchable reports whether the commits of a request can be stored as one entry. That requires
// commits of one kind that nobody looks up by id, because only the attempt names a batch.
func batchable(r leaseclient.BeginRequest) bool {
	if len(r.Commits) < 2 || r.Attempt == "" {
		return false
	}
	size := 0
	for _, c := range r.Commits {
		if !c.Once || c.Kind != r.Commits[0].Kind {
			return false
		}
		size += len(c.Effect)
	}
	return r.Commits[0].Kind != leaseclient.KindDocument || size <= maxDocumentBatch
}

// maxDocumentBatch bounds the bytes of documents in one entry. Documents are settled one by one, and
// each time a script reads the whole entry.
const maxDocumentBatch = 1 << 20

// batchKind returns the entry kind for a batch of commits of kind k.
func batchKind(k leaseclient.Kind) leaseclient.Kind {
	if k == leaseclient.KindDocument {
		return "documents"
	}
	return "publishes"
}

// commitKind returns the kind of an entry's commits, and whether the entry is a batch.
func commitKind(k leaseclient.Kind) (leaseclient.Kind, bool) {
	switch k {
	case "documents":
		return leaseclient.KindDocument, true
	case "publishes":
		return leaseclient.KindPublish, true
	default:
		return k, false
	}
}

// newBatch encodes the commits of a request as one entry.
func newBatch(r leaseclient.BeginRequest) *batch {
	size := 0
	for _, c := range r.Commits {
		size += len(c.ID) + len(c.TraceID) + len(r.Ref.TraceID) + len(c.Target) + len(c.Effect) + 32
	}
	var payload strings.Builder
	payload.Grow(size)
	for _, c := range r.Commits {
		payload.WriteString(c.ID)
		payload.WriteByte(' ')
		payload.WriteString(cmp.Or(c.TraceID, r.Ref.TraceID))
		payload.WriteByte(' ')
		payload.WriteString(strconv.Itoa(len(c.Effect)))
		payload.WriteByte(' ')
		payload.WriteString(strconv.Itoa(len(c.Target)))
		payload.WriteByte(' ')
		payload.WriteString(c.Target)
	}
	for _, c := range r.Commits {
		payload.Write(c.Effect)
	}
	b := &batch{id: r.Attempt, payload: payload.String(), count: len(r.Commits)}
	kind := batchKind(r.Commits[0].Kind)
	b.text = strings.Join([]string{
		strconv.Itoa(len(b.payload)), r.Attempt, commitDigest(leaseclient.Commit{Kind: kind, Effect: []byte(b.payload)}), string(kind),
		r.Ref.LeaseID, r.Ref.ExecutionID, r.Ref.TraceID, strconv.Itoa(b.count),
	}, " ")
	return b
}

// decodeBegun expands the store's reply for a batch entry into one result for each commit.
func (b *batch) decodeBegun(a *reply, token uint64) (*leaseclient.Begun, error) {
	out, err := decodeBegun(a, token, []string{b.text})
	if err != nil {
		return nil, err
	}
	entry := out.Commits[0]
	each, some := strings.CutPrefix(string(entry.Prior), "=")
	if some && len(each) != b.count {
		return nil, outcomeUnknown("begin", errors.New("script answered for another number of commits"))
	}
	out.Commits = make([]leaseclient.BegunCommit, b.count)
	for i := range out.Commits {
		c := entry
		c.Seq += uint64(i)
		if some {
			c.Prior = outcomeByMark[each[i]|0x20]
		}
		c.Receipt = ""
		if c.Prior == "" {
			c.Receipt = batchReceipt{b.id, b.count, i}.String()
		}
		out.Commits[i] = c
	}
	return out, nil
}

// batchReceipt is the [leaseclient.BegunCommit].Receipt of a commit in a batch.
type batchReceipt struct {
	batch        string
	count, index int
}

// String encodes the receipt. It begins with version 2, while the receipt of a single commit
// begins with 1.
func (r batchReceipt) String() string {
	return "2 " + r.batch + " " + strconv.Itoa(r.count) + " " + strconv.Itoa(r.index)
}

// parseBatchReceipt reads a receipt. It reports false for one of a single commit.
func parseBatchReceipt(s string) (r batchReceipt, ok bool) {
	if s, ok = strings.CutPrefix(s, "2 "); !ok {
		return r, false
	}
	p := strings.Split(s, " ")
	if len(p) != 3 {
		return r, false
	}
	count, err := strconv.Atoi(p[1])
	index, err2 := strconv.Atoi(p[2])
	ok = err == nil && err2 == nil && count <= MaxBatch && index >= 0 && index < count
	return batchReceipt{p[0], count, index}, ok
}

// outcomeByMark maps the marks of a batch, one letter for each commit, to outcomes. See
// scripts/lib/batch.lua.
var outcomeByMark = map[byte]leaseclient.Outcome{
	'c': leaseclient.OutcomeConfirmed, 'r': leaseclient.OutcomeRefused,
	'x': leaseclient.OutcomeCancelled, 'q': leaseclient.OutcomeQuarantined,
}

// markOf returns the letter that marks an outcome in a batch. It returns zero for an outcome that
// needs end.lua, such as quarantine.
func markOf(o leaseclient.Outcome) byte {
	switch o {
	case leaseclient.OutcomeConfirmed:
		return 'c'
	case leaseclient.OutcomeRefused:
		return 'r'
	case leaseclient.OutcomeCancelled:
		return 'x'
	default:
		return 0
	}
}

// batchOutcomes are the endings of batched commits, encoded as script arguments: the marks of
// each batch, and the outcomes that must be recorded.
type batchOutcomes struct {
	// batches has the id and the marks of each batch.
	batches  []string
	recorded []string
	// rest are the endings without a batch receipt, and those whose outcome has no mark.
	rest []leaseclient.Ending
}

// groupByBatch groups endings by their batches.
func groupByBatch(outcomes []leaseclient.Ending) (m batchOutcomes) {
	type batch struct {
		number int
		marks  []byte
	}
	known := make(map[string]*batch)
	var order []string
	for _, e := range outcomes {
		r, ok := parseBatchReceipt(e.Receipt)
		mark := markOf(e.Outcome)
		b := known[r.batch]
		otherSize := b != nil && len(b.marks) != r.count
		if !ok || mark == 0 || r.batch != e.Attempt || otherSize {
			m.rest = append(m.rest, e)
			continue
		}
		if b == nil {
			order = append(order, r.batch)
			b = &batch{len(order), bytes.Repeat([]byte{'-'}, r.count)}
			known[r.batch] = b
		}
		if !e.Forget {
			mark -= 'a' - 'A'
			m.recorded = append(m.recorded, strconv.Itoa(b.number), strconv.Itoa(r.index+1), e.ID, string(e.Outcome))
		}
		b.marks[r.index] = mark
	}
	for _, id := range order {
		m.batches = append(m.batches, id, string(known[id].marks))
	}
	return m
}

// endBatched ends batched commits by their receipts, and returns the endings that the store must
// validate one by one.
func (s *Store) endBatched(ctx context.Context, lockKey string, outcomes []leaseclient.Ending) ([]leaseclient.Ending, error) {
	m := groupByBatch(outcomes)
	if len(m.batches) == 0 {
		return outcomes, nil
	}
	a, err := s.do(ctx, call{
		op: "end", script: scripts.batches, lockKey: lockKey,
		args: func(*layout, int) []string {
			args := []string{millis(outcomeRetention), strconv.Itoa(maxOutcomes), strconv.Itoa(len(m.batches) / 2), strconv.Itoa(len(m.recorded) / 4)}
			return append(append(args, m.batches...), m.recorded...)
		},
	})
	switch {
	case err != nil:
		return nil, err
	case a.code == "ended":
		return m.rest, nil
	case a.code == "differs":
		return outcomes, nil
	}
	return nil, outcomeUnknown("end", fmt.Errorf("script answered %q", a.code))
}

// errCorruptBatch means that a batch entry cannot be parsed.
var errCorruptBatch = errors.New("log: a batch is damaged")

// parseEntries decodes a log entry into one commit, or into the open commits of a batch. The
// effect of a batch may have only the commit headers. The commits are then returned with
// errPayloadMismatch.
func parseEntries(r logRow) ([]leaseclient.Entry, error) {
	e, err := parseEntry(r)
	kind, many := commitKind(e.Kind)
	if !many {
		return []leaseclient.Entry{e}, err
	}
	if err != nil && !errors.Is(err, errPayloadMismatch) {
		return nil, err
	}
	number, marks, _ := strings.Cut(e.Target, " ")
	count, nerr := strconv.Atoi(number)
	marksFit := marks == "" || len(marks) == count
	if nerr != nil || count < 1 || count > MaxBatch || !marksFit {
		return nil, errCorruptBatch
	}
	out := make([]leaseclient.Entry, count)
	sizes := make([]int, count)
	rest := r.payload
	for i := range out {
		p := strings.SplitN(rest, " ", 5)
		if len(p) != 5 {
			return nil, errCorruptBatch
		}
		size, err := strconv.Atoi(p[2])
		targetLen, err2 := strconv.Atoi(p[3])
		if err != nil || err2 != nil || size < 0 || targetLen < 0 || targetLen > len(p[4]) {
			return nil, errCorruptBatch
		}
		out[i], sizes[i] = e, size
		out[i].ID, out[i].Kind, out[i].TraceID, out[i].Target, out[i].Effect = p[0], kind, p[1], p[4][:targetLen], nil
		out[i].Seq += uint64(i)
		rest = p[4][targetLen:]
	}
	whole := rest != ""
	for i := range out {
		if !whole || sizes[i] == 0 {
			continue
		}
		if sizes[i] > len(rest) {
			return nil, errCorruptBatch
		}
		out[i].Effect, rest = []byte(rest[:sizes[i]]), rest[sizes[i]:]
	}
	if rest != "" {
		return nil, errCorruptBatch
	}
	open := out[:0]
	for i := range out {
		if marks == "" || marks[i] == '-' {
			open = append(open, out[i])
		}
	}
	return open, err
}

// parseLogged decodes an entry that a script has listed without its effect. For a batch, the
// row's effect has only the commit headers.
func parseLogged(r logRow) ([]leaseclient.Entry, error) {
	es, err := parseEntries(r)
	if errors.Is(err, errPayloadMismatch) {
		// The digest cannot match without the effect.
		err = nil
	}
	if err == nil && len(es) == 1 && es[0].ID == r.id && r.payload != "" {
		err = errCorruptBatch
	}
	return es, err
}

// quarantineDigest is the digest of a commit that was moved from a batch to the quarantine. It uses
// SHA-1, the only hash that scripts have.
func quarantineDigest(c leaseclient.Commit) string {
	h := sha1.New()
	_, _ = fmt.Fprintf(h, "%s %d %s ", c.Kind, len(c.Target), c.Target)
	h.Write(c.Effect)
	return hex.EncodeToString(h.Sum(nil)[:16])
}
