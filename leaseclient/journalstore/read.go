package journalstore

import (
	"context"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/starintel/fencerider/leaseclient"
)

// The read methods use plain Valkey commands instead of a Lua script, which would block the server
// for the whole read.

// Names returns the names of the entries in a journal list, newest first.
func (s *Store) Names(ctx context.Context, list string) ([]string, error) {
	return s.server.Read(ctx, "ZRANGE", list+":order", "0", "-1", "REV")
}

// Entries returns the entries with the given names from a journal list. Missing and corrupt entries
// are omitted.
func (s *Store) Entries(ctx context.Context, list string, names []string) ([]Entry, error) {
	stored, err := s.server.Read(ctx, "HMGET", list, names...)
	if err != nil {
		return nil, err
	}
	var entries []Entry
	for i, text := range stored[:min(len(stored), len(names))] {
		entry, ok := parseEntry(text)
		if !ok {
			continue
		}
		entry.List = list
		entry.Name = names[i]
		entries = append(entries, entry)
	}
	return entries, nil
}

// parseEntry parses a stored journal entry of the form "TIMES FIRST LAST TOKENS ROW". It returns
// false if the entry is malformed.
func parseEntry(stored string) (Entry, bool) {
	parts := strings.SplitN(stored, " ", 5)
	if len(parts) < 5 {
		return Entry{}, false
	}
	return Entry{
		Times:  parseNumber(parts[0]),
		First:  leaseclient.StoreTime(parseNumber(parts[1])),
		Last:   leaseclient.StoreTime(parseNumber(parts[2])),
		Tokens: parseTokens(parts[3]),
		Row:    parts[4],
	}, true
}

func parseTokens(stored string) []uint64 {
	var tokens []uint64
	for text := range strings.SplitSeq(stored, ",") {
		if token, err := strconv.ParseUint(text, 10, 64); err == nil {
			tokens = append(tokens, token)
		}
	}
	return tokens
}

// Counts returns the hourly outcome counts for the hours from first to last, inclusive.
func (s *Store) Counts(ctx context.Context, first, last Hour) ([]Count, error) {
	var counts []Count
	for day := first.day(); day <= last.day(); day++ {
		stored, err := s.server.Read(ctx, "HGETALL", dayKey(day))
		if err != nil {
			return nil, err
		}
		for pair := range slices.Chunk(stored, 2) {
			count, ok := parseCount(pair[0], pair[1])
			if ok && count.Hour >= first && count.Hour <= last {
				counts = append(counts, count)
			}
		}
	}
	return counts, nil
}

// parseCount parses a hash field of the form "HOUR LIST OWNER", and its value, into a Count. It
// returns false if the field is malformed.
func parseCount(field, value string) (Count, bool) {
	parts := strings.SplitN(field, " ", 3)
	if len(parts) < 3 {
		return Count{}, false
	}
	return Count{
		Hour:     Hour(parseNumber(parts[0])),
		List:     parts[1],
		Owner:    parts[2],
		Outcomes: parseNumber(value),
	}, true
}

// Sums returns the number and total duration of the attempts in the given hour, for each kind of
// job.
func (s *Store) Sums(ctx context.Context, hour Hour) ([]Sum, error) {
	stored, err := s.server.Read(ctx, "HGETALL", sumsKey(hour))
	if err != nil {
		return nil, err
	}
	var sums []Sum
	for pair := range slices.Chunk(stored, 2) {
		attempts, totalMS, _ := strings.Cut(pair[1], " ")
		sums = append(sums, Sum{
			Hour:     hour,
			Kind:     pair[0],
			Attempts: parseNumber(attempts),
			Total:    time.Duration(parseNumber(totalMS)) * time.Millisecond,
		})
	}
	return sums, nil
}

// parseNumber parses a stored decimal integer. It returns zero if text isn't a number.
func parseNumber(text string) int64 {
	n, _ := strconv.ParseInt(text, 10, 64)
	return n
}
