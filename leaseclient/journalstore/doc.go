// Package journalstore reads and writes the failure journal, the record of failed job attempts that
// is stored in Valkey. Package proxy/journal defines the contents of a journal row; this package
// treats rows as opaque strings.
//
// Journal calls aren't included in the lease store's latency measurements, and don't affect the
// state of the lease store client.
//
// This package is internal to Fencerider and may change in any version. Other programs must not
// import it.
//
// # Stored format
//
// All Valkey keys are in shard 0 and start with "journal:". There is one list for each type of
// attempt outcome, plus a list named "gaps". Timestamps are in milliseconds. They come from the
// sidecar's clock, so that they match its log, except in "gaps", where they come from Valkey's
// clock. Hours and days are numbered from the Unix epoch.
//
//	LIST         hash   entry name -> "TIMES FIRST LAST TOKENS ROW"
//	LIST:order   zset   entry names, scored by LAST
//	day:DAY      hash   "HOUR LIST OWNER" -> number of outcomes in that hour
//	kinds:HOUR   hash   row with an owner, scope and job kind -> "RUNS MILLISECONDS"
//	writer:ID    hash   a process's last batch number, and how many of its outcomes were refused
//
// TOKENS lists fencing tokens, newest first, each followed by a comma. The counts in day:DAY
// include outcomes for which no entry was stored. "RUNS MILLISECONDS" is the number and total
// duration of the acknowledged attempts.
//
// An entry in "gaps" counts the outcomes for which no entry was stored. Its ROW is an OWNER, which
// is a row that contains only an owner and a scope.
package journalstore
