// Package journal keeps the runs that were not acknowledged, have raised an error or have lost a result, in the lease store.
// No lease, write or job waits for it, and nothing is decided by it.
//
// Each outcome has its own bounded list, and equal endings of one job share a row. So a flood displaces only its like.
//
// A row has the error of its latest ending. An error that comes after its run's end is written as a row that counts no ending, and
// so only replaces the text.
//
// A [Writer] collects the records of one sidecar, and writes them in batches. [Read] and [LastDay] serve the readers.
//
// An acknowledged run has no row. It only adds to the time of its kind in its hour, which [LastTimes] reads.
//
// # Stored format
//
// Package leaseclient/journalstore has the keys. A row is a JSON array of texts, in the order of [columns]. A later version may
// append columns, and a reader ignores those that it does not know.
//
// The name of a row begins with the hashes of the job's key and of the write's key. So a reader finds the rows of a key by their
// names alone.
package journal
