package rabbit

import "sync/atomic"

// Limits of the batches that wait while the loop is at work on an earlier one.
const (
	// readAhead batches may always wait.
	readAhead = 3
	// More batches may wait below these two limits. So messages that are sent one by one get about the room of a burst, and
	// a document need not wait for them unless they are of its lease (documentwait.go).
	readAheadCommands = readAhead * batchCommands
	readAheadBytes    = 256 << 10
)

// batchQueue passes batches from the client reader to the loop. Any goroutine may call isFull.
type batchQueue struct {
	// waiting is closed when the client reader has exited. The loop passes each batch that it receives to take.
	waiting chan []command
	// commands and bytes count the content of the waiting batches.
	commands, bytes atomic.Int64
	// taken has a value after each take.
	taken chan struct{}
}

func newBatchQueue() *batchQueue {
	return &batchQueue{waiting: make(chan []command, readAheadCommands), taken: make(chan struct{}, 1)}
}

// isFull reports whether the next batch must wait for the loop.
func (q *batchQueue) isFull() bool {
	beyondLimits := q.commands.Load() >= readAheadCommands || q.bytes.Load() >= readAheadBytes
	return len(q.waiting) >= readAhead && beyondLimits
}

// put waits for room, and adds a batch. The batch must not be empty.
func (q *batchQueue) put(batch []command) {
	for q.isFull() {
		<-q.taken
	}
	q.commands.Add(int64(len(batch)))
	q.bytes.Add(int64(sizeOf(batch)))
	q.waiting <- batch
}

// take returns a batch that was received from waiting, joined with later ones, and frees their room.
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

// appendQueued adds the commands that were read while the last batch was decided. One Begin for many messages costs the
// store little more than one for a few.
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

// sizeOf is about how many bytes commands take.
func sizeOf(commands []command) (size int) {
	for _, cmd := range commands {
		size += cmd.size()
	}
	return size
}
