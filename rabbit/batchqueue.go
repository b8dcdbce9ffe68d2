package rabbit

import "sync/atomic"

// These limits bound how far the client reader can read ahead while the loop is busy with an
// earlier batch.
const (
	// readAhead is the number of batches that can always be queued, regardless of their size.
	readAhead = 3
	// More than readAhead batches can be queued while their total stays below both
	// readAheadCommands and readAheadBytes. A worker that publishes one message at a time thus gets
	// about as much read-ahead as one that publishes in bursts.
	//
	// Reading ahead shortens the waits of CouchDB writes (see documentwait.go). A write may have to
	// wait for every unread message, because the message's lease isn't known yet. Once the messages
	// have been read, the write waits only for those of its own lease.
	readAheadCommands = readAhead * batchCommands
	readAheadBytes    = 256 << 10
)

// batchQueue passes batches from the client reader to the loop. Any goroutine may call isFull.
type batchQueue struct {
	// waiting holds the queued batches, and is closed when the client reader exits. The loop must
	// call take with each batch that it receives from this channel.
	waiting chan []command
	// commands and bytes are the total command count and size of the queued batches.
	commands, bytes atomic.Int64
	// taken is signaled by each call to take, to wake up a blocked put.
	taken chan struct{}
}

func newBatchQueue() *batchQueue {
	return &batchQueue{waiting: make(chan []command, readAheadCommands), taken: make(chan struct{}, 1)}
}

// isFull reports whether the queue has reached its read-ahead limits, so that put would block.
func (q *batchQueue) isFull() bool {
	beyondLimits := q.commands.Load() >= readAheadCommands || q.bytes.Load() >= readAheadBytes
	return len(q.waiting) >= readAhead && beyondLimits
}

// put adds a batch to the queue, blocking while the queue is full. The batch must not be empty.
func (q *batchQueue) put(batch []command) {
	for q.isFull() {
		<-q.taken
	}
	q.commands.Add(int64(len(batch)))
	q.bytes.Add(int64(sizeOf(batch)))
	q.waiting <- batch
}

// take merges a batch received from q.waiting with the batches queued after it, frees their space
// in the queue, and returns the merged batch.
func (q *batchQueue) take(batch []command) []command {
	batch = appendQueued(batch, q.waiting)
	q.commands.Add(-int64(len(batch)))
	q.bytes.Add(-int64(sizeOf(batch)))
	select {
	case q.taken <- struct{}{}:
	default:
	}
	return batch
}

// appendQueued appends already queued batches to commands, up to the batch size limits. Larger
// batches are more efficient, because a Begin call for many messages costs the store little more
// than a call for a few.
func appendQueued(commands []command, batches <-chan []command) []command {
	for size := sizeOf(commands); len(commands) <= batchCommands && size < batchBytes; {
		select {
		case next, ok := <-batches:
			if !ok {
				return commands
			}
			size += sizeOf(next)
			commands = append(commands, next...)
		default:
			return commands
		}
	}
	return commands
}

// sizeOf returns the approximate total size of commands in bytes.
func sizeOf(commands []command) (size int) {
	for _, cmd := range commands {
		size += cmd.size()
	}
	return size
}
