# A worker takes the steps of a sample for each of some orders, while a sidecar observes. A record says what the policy
# from `policy suggest --key order_id` does with a job, a document and an event of a further order.
# Add entries, and change none: the records of the releases name them.
#
#   take      gets a job of the order             write     reads and updates the order's document
#   keyless   gets a job without an order         conflict  writes that document with an old revision
#   ack       acknowledges its oldest job         publish   sends an event about the order
#   next      goes on to another order
one job at a time: [take, write, publish, ack]
two writes in a job: [take, write, write, ack]
overlapping jobs: [take, write, ack, next, take, take, write, ack, write, ack]
giving up at a conflict: [take, write, ack, next, take, take, write, ack, conflict, ack]
retry after a conflict: [take, write, ack, next, take, take, write, ack, conflict, write, ack]
acknowledgement first: [take, ack, write, publish]
writes outside jobs: [take, write, ack, next, write]
jobs without a key: [take, write, ack, next, keyless, write, ack]
