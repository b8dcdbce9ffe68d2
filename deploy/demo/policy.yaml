# The policy of the demo's queue workers: a job and its document name the same target.
version: 2
defaults: {tenant_id: tenant-main, program_id: demo, actor_name: worker, target_namespace: pages}
couch:
  rules:
    - {database: demo, identity: {target_id: "{doc.target_id}"}}
rabbit:
  acks:
    - {queue: jobs, identity: {target_id: "{body.target_id}"}, acquire: on_delivery, yield_after: 10m}
