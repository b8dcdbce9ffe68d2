package journalstore

import (
	"context"
	"encoding/json"
	"fmt"
	"strconv"
	"strings"
	"time"
)

// Batch is the data that one call to [Store.Write] adds to the failure journal.
type Batch struct {
	// Writer identifies the writing process, and Number is the batch's sequence number in that
	// process, starting at 1. Together they make retries idempotent: a batch that is sent twice is
	// applied only once.
	Writer string
	Number int

	// MaxEntries and Retention limit the number and the age of the entries in each journal list.
	MaxEntries int
	Retention  time.Duration

	Entries []Entry
	Counts  []Count
	// Sums are added to the stored hourly totals. A sum for a new kind of job is skipped if Valkey
	// is low on memory, or if its hour already has [MaxSums] records.
	Sums []Sum

	// Dropped is the number of job attempts whose outcomes the writer discarded without creating an
	// entry. The count is added to an entry in the [Gaps] list. OwnerName is that entry's Name, and
	// Owner is its Row.
	Dropped   int64
	Owner     string
	OwnerName string
}

// Write adds a batch to the failure journal. It returns the number of attempt outcomes in the batch
// for which Valkey didn't store an entry, for example because it was low on memory.
func (s *Store) Write(ctx context.Context, b Batch) (refused int64, err error) {
	argument, err := json.Marshal(scriptBatchOf(b))
	if err != nil {
		return 0, fmt.Errorf("encode failure journal entries: %w", err)
	}
	reply, err := s.server.RunScript(ctx, string(argument))
	if err != nil {
		return 0, err
	}
	// The reply consists of a status, the server's time and the number of outcomes that weren't
	// stored.
	if len(reply) != 3 || reply[0] != "written" {
		return 0, fmt.Errorf("the lease store refused a write to the failure journal: %s", strings.Join(reply, " "))
	}
	return strconv.ParseInt(reply[2], 10, 64)
}

// scriptBatch is the JSON form of a [Batch] that is passed to the Lua script.
type scriptBatch struct {
	Writer     string        `json:"writer"`
	Number     int           `json:"serial"`
	MaxEntries int           `json:"max_entries"`
	MaxTokens  int           `json:"max_tokens"`
	KeepMS     int64         `json:"keep_ms"`
	Entries    []scriptEntry `json:"entries,omitempty"`
	Counts     []scriptCount `json:"counts,omitempty"`
	Sums       []scriptSum   `json:"sums,omitempty"`
	MaxSums    int           `json:"max_sums"`
	Dropped    int64         `json:"dropped"`
	Owner      string        `json:"owner"`
	OwnerName  string        `json:"owner_name"`
}

// scriptEntry is the JSON form of an [Entry] that is passed to the Lua script.
type scriptEntry struct {
	List   string `json:"list"`
	Name   string `json:"name"`
	Times  int64  `json:"times"`
	First  int64  `json:"first"`
	Last   int64  `json:"last"`
	Tokens string `json:"tokens"`
	Row    string `json:"row"`
}

// scriptCount is the JSON form of a [Count] that is passed to the Lua script. It specifies a hash
// key, a field and the amount by which to increment the field.
type scriptCount struct {
	Key     string `json:"key"`
	Field   string `json:"field"`
	Endings int64  `json:"endings"`
}

// scriptSum is the JSON form of a [Sum] that is passed to the Lua script.
type scriptSum struct {
	Key     string `json:"key"`
	Field   string `json:"field"`
	Runs    int64  `json:"runs"`
	TotalMS int64  `json:"total_ms"`
}

func scriptBatchOf(b Batch) scriptBatch {
	out := scriptBatch{
		Writer:     b.Writer,
		Number:     b.Number,
		MaxEntries: b.MaxEntries,
		MaxTokens:  MaxTokens,
		MaxSums:    MaxSums,
		KeepMS:     b.Retention.Milliseconds(),
		Dropped:    b.Dropped,
		Owner:      b.Owner,
		OwnerName:  b.OwnerName,
	}
	for _, e := range b.Entries {
		out.Entries = append(out.Entries, scriptEntry{
			List:   e.List,
			Name:   e.Name,
			Times:  e.Times,
			First:  int64(e.First),
			Last:   int64(e.Last),
			Tokens: formatTokens(e.Tokens),
			Row:    e.Row,
		})
	}
	for _, c := range b.Counts {
		out.Counts = append(out.Counts, scriptCount{
			Key:     dayKey(c.Hour.day()),
			Field:   fmt.Sprintf("%d %s %s", c.Hour, c.List, c.Owner),
			Endings: c.Outcomes,
		})
	}
	for _, sum := range b.Sums {
		out.Sums = append(out.Sums, scriptSum{
			Key:     sumsKey(sum.Hour),
			Field:   sum.Kind,
			Runs:    sum.Attempts,
			TotalMS: sum.Total.Round(time.Millisecond).Milliseconds(),
		})
	}
	return out
}

// formatTokens formats fencing tokens as decimal numbers, each followed by a comma.
func formatTokens(tokens []uint64) string {
	var text []byte
	for _, token := range tokens {
		text = strconv.AppendUint(text, token, 10)
		text = append(text, ',')
	}
	return string(text)
}

func dayKey(day int64) string { return "day:" + strconv.FormatInt(day, 10) }

func sumsKey(hour Hour) string { return "kinds:" + strconv.FormatInt(int64(hour), 10) }
