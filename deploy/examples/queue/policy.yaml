# Policy for workers that consume jobs like {"target_id": "..."} from the queue "jobs", or Celery tasks.
# A key can be any string, such as a URL. The workers don't need to know about leases.
version: 2
defaults: {tenant_id: tenant-main, program_id: program-a, actor_name: counter, target_namespace: counters}
couch:
  rules:
    - {database: results, identity: {target_id: "{any:doc.target_id}"}}
rabbit:
  # Celery's chains, events and replies to control messages don't need a lease.
  unmatched: pass
  acks:
    - {queue: jobs, identity: {target_id: "{any:body.target_id}"}, acquire: on_delivery, retry_and_reply: with_job, yield_after: 10m}
    # A task's key is its target_id header, or else its target_id keyword argument, or else its first argument.
    - queue: celery
      identity: {target_id: ["{any:header.target_id}", "{any:body.1.target_id}", "{any:body.0.0}"]}
      acquire: on_delivery
      # If a task has lost its lease, don't publish its retry message or its result.
      retry_and_reply: with_job
      # A hung task loses its lease once other tasks have waited this long for its key.
      yield_after: 10m
