package journalstore

import (
	"context"
	"encoding/json"
	"fmt"
	"strconv"
	"strings"
	"time"
)

// Batch is what one call adds to the journal.
type Batch struct {
	// Writer identifies the process, and Number counts its batches from 1. A batch that is sent again counts once.
	Writer string
	Number int

	// MaxEntries and Keep bound each list.
	MaxEntries int
	Retention  time.Duration

	Entries []Entry
	Counts  []Count
	// Sums are left out while memory is short, or if their hour is full.
	Sums []Sum

	// Dropped counts the endings for which the writer has no entry. They go into [Gaps], in the entry OwnerName with the row Owner.
	Dropped   int64
	Owner     string
	OwnerName string
}

// Write adds a batch, and returns the number of its endings that the store has not taken.
func (s *Store) Write(ctx context.Context, b Batch) (refused int64, err error) {
	argument, err := json.Marshal(scriptBatchOf(b))
	if err != nil {
		return 0, fmt.Errorf("encode a batch of the journal: %w", err)
	}
	reply, err := s.server.RunScript(ctx, string(argument))
	if err != nil {
		return 0, err
	}
	// The reply has a verdict, the store's time, and a number.
	if len(reply) != 3 || reply[0] != "written" {
		return 0, fmt.Errorf("the lease store has refused a batch of the journal: %s", strings.Join(reply, " "))
	}
	return strconv.ParseInt(reply[2], 10, 64)
}

// scriptBatch is a [Batch] as the script reads it.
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

// scriptEntry is an [Entry] as the script reads it.
type scriptEntry struct {
	List   string `json:"list"`
	Name   string `json:"name"`
	Times  int64  `json:"times"`
	First  int64  `json:"first"`
	Last   int64  `json:"last"`
	Tokens string `json:"tokens"`
	Row    string `json:"row"`
}

// scriptCount is a [Count] as the script reads it: a field of a key, and the number to add.
type scriptCount struct {
	Key     string `json:"key"`
	Field   string `json:"field"`
	Endings int64  `json:"endings"`
}

// scriptSum is a [Sum] as the script reads it.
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

// formatTokens ends each token with a comma.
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
