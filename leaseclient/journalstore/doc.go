// Package journalstore reads and writes the keys of the journal in the lease store. Package proxy/journal decides what a row
// says; this package sees a row only as a text.
//
// No call counts in the lease store's call times, or changes what its client knows.
//
// This package may change with any version: other programs must not import it.
//
// # Stored format
//
// The keys are in shard 0, and begin with "journal:". A list is an outcome, or "gaps". Times are milliseconds by the
// sidecar's clock, like those of its log; those of "gaps" are by the store's. Hours and days count from 1970.
//
//	LIST         hash   entries by name: "TIMES FIRST LAST TOKENS ROW". A comma ends each token, and the latest is first.
//	LIST:order   zset   the names by LAST
//	day:DAY      hash   "HOUR LIST OWNER" counts the endings of an hour, with or without an entry
//	kinds:HOUR   hash   "RUNS MILLISECONDS" by a row with an owner, a scope and a kind: the sums of the acknowledged runs
//	writer:ID    hash   the number of a process's last batch, and the endings of that batch that have got no entry
//
// An entry of "gaps" counts the endings that have got no entry. Its ROW is an OWNER: a row with only an owner and a scope.
package journalstore
