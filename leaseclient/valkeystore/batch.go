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

// batch holds all commits of one Begin request, encoded as a single commit log entry.
// scripts/lib/batch.lua describes the format.
type batch struct {
	id      string
	text    string
	payload string
	count   int
}

// batchable reports whether the commits of r can be stored as a single log entry, called a batch.
// The commits must all be of the same kind. A batch can be found only by the request's attempt ID,
// so it can't contain a commit that must be found by its commit ID.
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

// maxDocumentBatch limits the total size in bytes of the documents in one batch. A process that
// finishes another writer's batch handles one document at a time, and a script has to read the
// whole batch for each document.
const maxDocumentBatch = 1 << 20

// batchKind returns the entry kind for a batch of commits of kind k.
func batchKind(k leaseclient.Kind) leaseclient.Kind {
	if k == leaseclient.KindDocument {
		return "documents"
	}
	return "publishes"
}

// commitKind takes the kind of a log entry, and returns the kind of the commits in that entry and
// whether the entry is a batch.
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

// newBatch encodes the commits of r as a single log entry.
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
		return nil, outcomeUnknown("begin", errors.New("a Valkey script returned the wrong number of results for a batch of commits"))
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

// String encodes the receipt. The leading "2" distinguishes it from the receipt of an unbatched
// commit, which starts with "1".
func (r batchReceipt) String() string {
	return "2 " + r.batch + " " + strconv.Itoa(r.count) + " " + strconv.Itoa(r.index)
}

// parseBatchReceipt parses the receipt of a batched commit. It returns false if s is malformed or
// is the receipt of an unbatched commit.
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

// outcomeByMark maps a mark to a commit outcome. A batch stores the outcome of each of its commits
// as one character, called a mark; see scripts/lib/batch.lua.
var outcomeByMark = map[byte]leaseclient.Outcome{
	'c': leaseclient.OutcomeConfirmed, 'r': leaseclient.OutcomeRefused,
	'x': leaseclient.OutcomeCancelled, 'q': leaseclient.OutcomeQuarantined,
}

// markOf returns the character that represents outcome o in a batch. It returns zero if o has to go
// through the general script end.lua instead, as quarantining a commit does.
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

// batchOutcomes holds the outcomes of batched commits, encoded as script arguments. Each outcome is
// one character in its batch's string. An outcome that the store must remember for later lookups is
// also listed in recorded.
type batchOutcomes struct {
	// batches holds two values per batch: its ID, and a string with one outcome character per
	// commit.
	batches  []string
	recorded []string
	// rest holds the outcomes that can't be encoded as a character in a batch. Either the commit
	// has no valid receipt that identifies its batch, or [markOf] has no character for the outcome.
	rest []leaseclient.Ending
}

// groupByBatch groups commit outcomes by the batch that each commit belongs to.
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

// endBatched reports the outcomes of batched commits to Valkey. It uses the receipts that Begin
// returned, which let the script skip validation. It returns the outcomes that it couldn't apply,
// which the store must handle individually.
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
	return nil, outcomeUnknown("end", fmt.Errorf("unexpected reply %q from a Valkey script", a.code))
}

// errCorruptBatch means that a batch entry cannot be parsed.
var errCorruptBatch = errors.New("log: a batch is damaged")

// parseEntries decodes a log entry into its single commit or, for a batch, into the commits that
// have no outcome yet. If a batch was read with its commit headers but without the payloads,
// parseEntries returns the commits together with errPayloadMismatch.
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

// parseLogged decodes a log entry that a script listed without its payload. For a batch, r.payload
// contains only the commit headers.
func parseLogged(r logRow) ([]leaseclient.Entry, error) {
	es, err := parseEntries(r)
	if errors.Is(err, errPayloadMismatch) {
		// The payload wasn't fetched, so the digest mismatch is expected.
		err = nil
	}
	if err == nil && len(es) == 1 && es[0].ID == r.id && r.payload != "" {
		err = errCorruptBatch
	}
	return es, err
}

// quarantineDigest returns the digest of a commit that a script moved from a batch into quarantine.
// It uses SHA-1 because that is the only hash available to Lua scripts.
func quarantineDigest(c leaseclient.Commit) string {
	h := sha1.New()
	_, _ = fmt.Fprintf(h, "%s %d %s ", c.Kind, len(c.Target), c.Target)
	h.Write(c.Effect)
	return hex.EncodeToString(h.Sum(nil)[:16])
}
