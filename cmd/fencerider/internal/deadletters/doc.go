// Package deadletters counts, lists, resends and deletes dead-lettered jobs.
//
// Messages move only over AMQP, and a message is acknowledged only after its queue has confirmed
// the resent job. Facts that AMQP doesn't show, such as a delivery limit, come from
// [rabbitmq.Facts], through either the management API or rabbitmqctl. With rabbitmqctl, the command
// logs in as a temporary user.
//
// Properties are copied with rabbit/wire, because amqp091-go would drop a priority of 0 and every
// empty string.
//
// # Scans
//
// AMQP cannot read a message in place. A [Scan] therefore holds all messages unacknowledged,
// acknowledges the selected ones, and requeues the others by closing its channel. Publishing them
// again would change their routing keys, and an interruption would change their order.
//
//   - A scan always takes the whole queue. A quorum queue puts a requeued message behind those that
//     were requeued earlier, so scanning a part would reorder the queue.
//   - It uses consumers, because basic.get waits for the disk at each message, and RabbitMQ 3
//     requeues such messages in any order. Only an auto-delete queue is read with basic.get, because
//     the end of a consumer would delete it.
//   - A consumer that holds messages is never cancelled. Up to RabbitMQ 4.2, a quorum queue doesn't
//     requeue the messages of a cancelled consumer whose node crashes.
//   - RabbitMQ loads all messages of a consumer's prefetch at once. A queue of more than
//     [maxWindowBytes] is therefore read by up to [maxConsumers] consumers, one window after the
//     other.
//   - The command keeps at most [maxBufferedBytes] of messages, and none for list and drop. If the
//     selected messages exceed that, further scans find the remaining ones by their names.
//   - A requeue counts toward a quorum queue's delivery limit, at which RabbitMQ deletes the
//     message. A scan therefore checks that limit first.
//   - The exclusive queue DEAD.lock keeps other scans and unfiltered resends out. [lockWait] handles
//     the lock of a crashed node.
//
// # Routing
//
// A resent job must reach only its own queue, but keep its routing key: workers dispatch on that
// key, and a dead-letter exchange may route by it. Workers also publish retry messages to the
// exchange and key of a delivery, so that route should still lead to the queue after the command
// has exited. See [routeOf] and [router].
//
// # Limits
//
//   - The digest misses a job's attempts after a delay. A message has no digest if RabbitMQ 3 has
//     removed its CC header. It then shows no failure if messages with its ID have failed
//     differently, even if they are one job before and after a resend.
//   - The audit log gets a message after its change, so it can miss the last changes of a command
//     that is killed or cut off.
//   - If the journal has only another job with the ID of a message that has no digest, the list
//     shows that job's failure.
//   - Most journal rows of a job without a key have no digest, so such a job needs an ID to show
//     its failure.
//   - Equal jobs with one key share their rows in the journal, so each of their messages shows the
//     latest failure of all.
//   - Through the management API, a scan misses messages that another client holds without a
//     consumer.
//   - A window is a thirtieth of the messages, so its size grows with the queue. A queue with a
//     single active consumer is read in one window, and so is one whose size the management API
//     doesn't report.
//   - If a command is killed or cut off before its last window, a quorum queue puts the messages
//     that it has read behind those of an earlier scan.
//   - RabbitMQ doesn't record the keys of a BCC header, so a resent job loses them.
//   - A job whose headers exceed one frame, or nest deeper than rabbit/wire reads, can be listed
//     and dropped, but not resent.
//   - The bindings of an original exchange are read once, so a resend misses later changes.
//   - Through the management API, "keep" and the setup refuse a virtual host with a policy whose
//     pattern has rare syntax of PCRE, such as \h. Simplify that pattern, or use rabbitmqctl.
//   - RabbitMQ 4 delivers dead letters of a higher priority first, and 4.3 also does so for those
//     of a classic queue. A job that is rejected again can then run several times in one resend,
//     while others stay dead letters. None is lost. Stopped workers avoid that.
//   - A full queue with "overflow: reject-publish" ends the command. With reject-publish-dlx, the
//     one refused job is then dead-lettered twice. By default, RabbitMQ dead-letters the queue's
//     oldest jobs instead.
//   - An unfiltered resend costs one requeue for each refused job, and for up to 100 jobs if it
//     stops early. The queue of "keep" allows a million.
//   - Celery's count of a task's retries goes on after a resend.
//   - Jobs that expire, or exceed their queue's length or delivery limit, are dead letters, too.
package deadletters
