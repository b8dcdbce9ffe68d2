# Policy for once_worker.py. The sidecar can deduplicate a message only if a rule fences that message.
version: 2
defaults: {tenant_id: tenant-main, program_id: program-a, actor_name: counter, target_namespace: counters}
couch:
  rules:
    - {database: results, identity: {target_id: "{any:doc.target_id}"}}
rabbit:
  acks:
    - {queue: jobs, identity: {target_id: "{any:body.target_id}"}, acquire: on_delivery, yield_after: 10m}
  rules:
    - {exchange: "", routing_key: "#.counted", identity: {target_id: "{any:body.counted}"}}
