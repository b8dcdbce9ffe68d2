// Package policy decides which lease a write or a job needs.
//
// It contains the parser for the policy file, the patterns that select writes and jobs, and the
// templates that build a lease identity from them. The result is a [Decision], which is a plain
// value. Other packages check whether the lease is held and send the write.
//
// The package does no I/O and never reads the clock. When it refuses a write, the error names the
// rule and the source, but never includes a value from the document or message.
//
// # Terms
//
//   - An identity selects a lock. It has seven components, of which the most important is the key
//     (target_id in the policy file), such as an order ID.
//   - A source is a reference to a value in a job or write, such as {body.order_id} or
//     {header.url}. A template combines sources and constant text to build one component.
//   - A job rule is an entry of rabbit.acks. A write rule is an entry of couch.rules or
//     rabbit.rules.
//   - The worker's current job (in_hand in the policy file) is a job that has been delivered to the
//     worker, is unacknowledged, and still holds its lease.
//
// # Design decisions
//
//   - The first matching rule wins, so a file can be read from top to bottom. An unreachable rule
//     is an error, because it is always a mistake and can leave writes unfenced.
//   - The zero [Decision] is a denial, so a case that the code overlooks fails closed.
//   - A document ID that starts with an underscore only matches a pattern that also starts with an
//     underscore. Otherwise "*" would allow writes to design documents, which contain code that
//     runs inside the database. For the same reason, "unmatched: pass" never applies to such an ID
//     in a fenced database.
//   - A write is refused if a JSON field on the path of a source occurs twice. CouchDB uses the
//     last occurrence and other parsers use the first, and an identity must not depend on the
//     parser.
//   - A number in a path is an array index or the name of an object's field. Brackets aren't index
//     syntax, because existing policy files may use them in field names.
//   - A number can be a component only if it is a whole number. 1, 1.0 and 1e0 produce the same
//     identity, but the last two are used only if no other alternative has a value (see
//     [IsFallbackKey]).
//   - YAML anchors, aliases and merge keys are refused, so that a reviewer can understand each rule
//     on its own.
//   - Typographic quotes and invisible characters are refused unless they are escaped, because a
//     name with such a character looks right but matches nothing.
//
// # Corner cases
//
//   - A "key" that is written in another tool's syntax, such as kwargs.order_id, $.order_id,
//     headers.order or ship=order_id, causes a warning. So does a "key" that lists several fields.
//   - A source always reads the whole value of a header. json(), after() and before() can't select
//     part of a header.
//   - "when" can read the message body and properties such as type only under "acquire:
//     on_delivery".
//   - Rules for different kinds of job can keep order 7 and user 7 apart with a prefix, as in
//     "order:{any:body.id}". The rules for those jobs' writes must then use the same prefix.
//
// # Requiring lease IDs with "unnamed: deny"
//
//   - Each document in a _bulk_docs request is checked against its own rule. A message with CC or
//     BCC headers needs a lease ID if the rule for any of its routing keys has "unnamed: deny".
//   - A write under "lease: in_hand" needs a lease ID too. An acknowledgement doesn't, and neither
//     does a write that passes unfenced under "unidentified: pass".
//   - A write that borrows a StarIntel lease (with "adopt") counts as having sent a lease ID. A
//     writer must therefore never copy that lease from a document that it has read.
//   - A refused message is dropped if its channel has no publisher confirms. The channel stays open
//     if the worker has a consumer or a job. If the worker has no current job, the refusal is
//     visible only in the log and the status.
//   - If a message in an AMQP transaction is refused, the whole transaction fails on commit, which
//     closes the channel.
//   - A sidecar counts all of its workers' writes without a lease ID since it started, whether or
//     not a rule has "unnamed: deny". The status JSON reports the count as unnamed_writes. The
//     status also lists the latest five, by database or exchange and by kind of job.
//
// # Where the stamp is stored
//
//   - couch.stamp is a path of up to 8 levels, such as extensions.fence. Use a list, such as [a.b],
//     for a field name that contains a dot.
//   - The sidecar creates any objects that are missing along the path. If the path runs into a
//     value that isn't an object ("extensions": null), the write is refused with policy_denied.
package policy
