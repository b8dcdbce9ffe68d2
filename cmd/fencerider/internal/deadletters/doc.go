// Package deadletters counts, lists, resends and deletes dead-lettered jobs.
//
// Messages are moved only over AMQP. A dead-lettered message is acknowledged only after the job
// queue has confirmed the resent copy, so a failure can duplicate a job but can't lose it.
//
// Information that AMQP doesn't expose, such as a queue's delivery limit, comes from
// [rabbitmq.Facts], which uses either the management API or rabbitmqctl. With rabbitmqctl, the
// command logs in to AMQP as a temporary user.
//
// Message properties are copied with rabbit/wire, because amqp091-go would drop a priority of 0 and
// every empty string.
//
// # Scans
//
// AMQP can't read a message without having it delivered. A [Scan] therefore holds all messages of
// the dead-letter queue unacknowledged, acknowledges the selected ones, and requeues the rest by
// closing its channel. Republishing the rest instead would change their routing keys, and would
// reorder them if the command were interrupted.
//
//   - A scan always reads the whole queue. A quorum queue puts a requeued message behind those that
//     were requeued earlier, so a partial scan would reorder the queue.
//   - A scan uses consumers, because basic.get waits for the disk on every message, and RabbitMQ 3
//     requeues fetched messages in arbitrary order. Only an auto-delete queue is read with
//     basic.get, because RabbitMQ would delete that queue when its consumer stops.
//   - A scan never cancels a consumer that holds messages. Up to RabbitMQ 4.2, a quorum queue
//     doesn't requeue the messages of a cancelled consumer if that consumer's node crashes.
//   - RabbitMQ loads all of a consumer's prefetched messages into memory at once. A queue larger
//     than [maxWindowBytes] is therefore split into windows, which up to [maxConsumers] consumers
//     read in sequence.
//   - A resend buffers at most [maxBufferedBytes] of messages, and list and drop buffer none. If
//     the selected messages don't fit, the command scans again and finds the remaining messages by
//     [Message.Name].
//   - A requeue counts toward a quorum queue's delivery limit, and RabbitMQ deletes a message that
//     exceeds the limit. A scan therefore checks the limit before it starts.
//   - An exclusive queue, named after the dead-letter queue with the suffix ".lock", serves as a
//     lock against other scans and unfiltered resends. [lockWait] detects a lock that a crashed
//     node has left behind.
//   - If the virtual host is at its max-queues limit, a temporary user scans without the lock, and
//     relies on the checks for other consumers. Any other user's scan fails, because the lock queue
//     is also the proof that [rabbitmq.Facts] describes the same broker.
//
// # Routing
//
// A resent job must reach only its own queue. It should also keep its routing key, because workers
// dispatch on that key, and a dead-letter exchange may route by it. Workers also publish retry
// messages to the exchange and routing key of a delivery, so that route should still lead to the
// queue after the command has exited. See [routeOf] and [router].
//
// # Limits
//
//   - A message's digest doesn't match the attempts that its job made after passing through a delay
//     queue. A message has no digest at all if RabbitMQ 3 has removed its CC header. Such a message
//     is listed without a failure if messages with its ID have failed in different ways, even if
//     they are the same job before and after a resend.
//   - A change is written to the audit log after it has been made, so the log can miss the last
//     changes of a command that is killed or disconnected.
//   - If a message has no digest, and the only job with its ID in the failure journal is a
//     different job, the list shows that other job's failure.
//   - Most journal rows of a job without a key have no digest, so the list can show such a job's
//     failure only if the job has an ID.
//   - Identical jobs with the same key share their journal rows, so each of their messages shows
//     the latest failure among them.
//   - With the management API, a scan misses messages that another client holds unacknowledged
//     without having a consumer.
//   - A window is one thirtieth of the messages, so its size grows with the queue. A queue is read
//     in a single window if it uses a single active consumer, or if the management API doesn't
//     report its size.
//   - If a command is killed or disconnected before its last window, a quorum queue puts the
//     messages read so far behind those that an earlier scan requeued.
//   - RabbitMQ doesn't record the routing keys of a BCC header, so a resent job loses them.
//   - A job can be listed and dropped, but not resent, if its headers exceed RabbitMQ's frame_max
//     or are nested deeper than rabbit/wire can parse.
//   - The bindings of a job's original exchange are read only once, so a resend doesn't notice
//     later changes to them.
//   - With the management API, `dead-letters keep` and `fencerider setup` refuse a virtual host if
//     one of its policy patterns uses rare PCRE syntax, such as \h. Simplify the pattern, or use
//     rabbitmqctl.
//   - RabbitMQ 4 delivers dead-lettered messages with a higher priority first, and 4.3 also does so
//     for those of a classic queue. A job that is rejected again can then run several times during
//     one resend, while other jobs stay dead-lettered. No job is lost. To avoid this, stop the
//     workers first.
//   - The command stops if the job queue is full and has "overflow: reject-publish". With
//     reject-publish-dlx, the refused job also ends up in the dead-letter queue twice. By default,
//     RabbitMQ dead-letters the queue's oldest jobs instead.
//   - An unfiltered resend requeues each refused job once, and up to 100 more jobs if it stops
//     early. These requeues count toward the delivery limit, which is one million for a queue that
//     `dead-letters keep` creates.
//   - A resend doesn't reset Celery's retry count for a task.
//   - RabbitMQ also dead-letters jobs that expire, or that exceed their queue's length limit or
//     delivery limit.
package deadletters
