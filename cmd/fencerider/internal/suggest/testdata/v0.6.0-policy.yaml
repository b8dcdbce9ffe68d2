# Suggested from the traffic that a sidecar has seen. Check the lines marked GUESS, WEAK and UNPROTECTED.
# To see which writes this file would refuse, run the worker with --observe and --policy.
# A job that fails may make writes that were not seen. They pass, and the log names each kind once, so that you can add a rule.

# Tried on 12 sampled jobs and 20 writes: 12 writes are fenced, and none is refused.
# Serialized: queue "jobs" by body.url. Jobs of one target run one at a time, each until its acknowledgement. Jobs call another service, so they have their own workflow_name, and other services do not wait for them.
# Not fenced: queue "prices". A job waits for these jobs, which would wait for its lease or for that of a prefetched job. Serve them from another service. Without leases, jobs of one key can overlap.
# No lease: queue "inbox". This queue has replies or events, which need no lease. If they are jobs, name their key with --key QUEUE=NAME.
# Not fenced: database "db", documents "progress". These writes do not all name the target of their job. Put it into them, or observe the worker with one consumer and a prefetch of 1.
# Not fenced: database "prices". The jobs that make these writes get no lease.
# Not fenced: ["_index"] in "db". These requests cannot be fenced.
# Not seen: other queues, databases and routing keys stay unfenced, as do new documents and messages that lack a rule's field. A fenced write for another target than its job's is refused. Observe every kind of job.

version: 2
# Two workers exclude each other if these names and the target are the same.
defaults: {tenant_id: "default", program_id: "default", target_namespace: "default", actor_name: "default", workflow_name: "jobs-caller", operation_class: "default"}

couch:
  unmatched: pass  # UNPROTECTED: databases that were not seen
  rules:
    # Writes sampled: 4.
    # UNPROTECTED: These writes do not all name the target of their job. Put it into them, or observe the worker with one consumer and a prefetch of 1.
    - database: "db"
      documents: "progress"
      fence: off
    # Writes sampled: 4.
    # Each write names the target of its job.
    - database: "db"
      identity: {target_id: "{any:doc._id.after(:)}"}
      unidentified: pass  # UNPROTECTED: a message or a new document without a target, such as the report of an error
      locks: shared  # other targets and services may write these documents, too
    # Writes sampled: 4.
    # UNPROTECTED: The jobs that make these writes get no lease.
    - database: "prices"
      fence: off
  # UNPROTECTED: the worker sends these requests, which cannot be fenced.
  open:
    - {database: "db", endpoints: ["_index"]}

rabbit:
  unmatched: pass  # UNPROTECTED: messages that were not seen, and tasks that a task sends
  stamp_headers: text  # some consumers take no other type
  acks:
    # Jobs seen: 4.
    # UNPROTECTED: This queue has replies or events, which need no lease. If they are jobs, name their key with --key QUEUE=NAME.
    - queue: "inbox"
      fence: off
    # Jobs seen: 4.
    - queue: "jobs"
      identity: {target_id: "{any:body.url}"}
      acquire: on_delivery
      retry_and_reply: with_job
    # Jobs seen: 4.
    # UNPROTECTED: A job waits for these jobs, which would wait for its lease or for that of a prefetched job. Serve them from another service.
    - queue: "prices"
      fence: off
  rules:
    # Writes sampled: 4.
    # Each write names the target of its job.
    - exchange: ""
      routing_key: "prices"
      identity: {target_id: "{any:body.0}"}
      unidentified: pass  # UNPROTECTED: a message or a new document without a target, such as the report of an error
    # Writes sampled: 4.
    # Each write names the target of its job.
    - exchange: "e"
      routing_key: "done"
      identity: {target_id: "{any:body.page}"}
      unidentified: pass  # UNPROTECTED: a message or a new document without a target, such as the report of an error
