// Package policy decides which lease a write or a job needs.
//
// The package has the parser of the policy file, the patterns that select writes, and the templates that build an identity
// from a write. A [Decision] is a value. Other packages check whether the lease is held, and send the write.
//
// The package does no I/O and reads no clock. A refusal names the rule and the source, and never a value from a document or
// a message.
//
// # Decisions
//
//   - The first matching rule wins, so that a file can be read from top to bottom. An unreachable rule is an error,
//     because it is always a mistake and can leave writes unfenced.
//   - The zero [Decision] is a denial, so a forgotten case fails closed.
//   - A document id that starts with an underscore is matched only by a pattern that starts with one. Otherwise "*" would
//     open design documents, which hold code that runs inside the database. For the same reason "unmatched: pass" never
//     lets such an id through in a fenced database.
//   - A field that occurs twice on the path of a source is refused. CouchDB takes the last one and other readers take the
//     first, but an identity must not depend on the reader.
//   - A number in a path indexes an array, or names a field of an object. Brackets are not used for indexes, since
//     existing files may have them in names.
//   - Only whole numbers can be components. 1, 1.0 and 1e0 are one identity, but the last two are minor keys ([IsFallbackKey]).
//   - YAML's anchors, aliases and merge keys are refused, so that a reviewer can read each rule by itself.
//
// # Corner cases
//
//   - A "key" in another syntax draws a warning, such as kwargs.order_id, $.order_id, headers.order or ship=order_id. So do
//     several keys in one.
//   - A source reads a header as a whole: json(), after() and before() do not lead into it.
//   - "when" can read the body and the property type only under acquire: on_delivery.
//   - Rules that match different kinds of job keep order 7 and user 7 apart by a text before the source, as in
//     "order:{any:body.id}". The rules for their writes need the same text.
//
// # Under "unnamed: deny"
//
//   - Each document of a _bulk_docs follows its own rule. A message with CC or BCC needs a name if the rule of any routing key
//     has the line.
//   - A write under "lease: in_hand" needs a name, too. An acknowledgement needs none, and neither does a write that
//     "unidentified: pass" leaves unfenced.
//   - A lease that the write borrows counts as its name. So a writer must not copy that lease from a document that it has read.
//   - The channel of a dropped message without a confirm stays open if the worker has a consumer or a job. If no job is in hand
//     then, only the log and the status show the refusal.
//   - A transaction fails as a whole at its commit, which closes its channel.
//   - A sidecar counts the writes without a name since its start, for all its workers, and with or without the line. The JSON
//     of its status has that count as unnamed_writes. The status names the latest five, by database or exchange and by kind of
//     job.
//
// # The place of the stamp
//
//   - couch.stamp names a path of up to 8 levels, such as extensions.fence, or [a.b] for a name with a dot.
//   - Missing objects on the path are created. A document with any other value there ("extensions": null) gets policy_denied.
package policy
