# Policy for workers that take jobs {"target_id": "..."} from the queue "jobs", or Celery tasks.
# A target is any text, such as a URL. The workers know nothing of leases.
version: 2
defaults: {tenant_id: tenant-main, program_id: program-a, actor_name: counter, target_namespace: counters}
couch:
  rules:
    - {database: results, identity: {target_id: "{any:doc.target_id}"}}
rabbit:
  # Celery's chains, events and answers to control messages need no lease.
  unmatched: pass
  acks:
    - {queue: jobs, identity: {target_id: "{any:body.target_id}"}, acquire: on_delivery, retry_and_reply: with_job, yield_after: 10m}
    # The target of a task is its header or keyword argument target_id, or else its first argument.
    - queue: celery
      identity: {target_id: ["{any:header.target_id}", "{any:body.1.target_id}", "{any:body.0.0}"]}
      acquire: on_delivery
      # A task that has lost its lease sends neither a retry nor a result.
      retry_and_reply: with_job
      # A task that hangs loses its lease when others have waited for its target this long.
      yield_after: 10m
