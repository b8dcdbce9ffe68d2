version: 2
rabbit:
  acks:      # each job of this queue runs under the lease of its order
    - {queue: jobs, identity: {target_id: "{any:body.order_id}"}, acquire: on_delivery, retry_and_reply: with_job, yield_after: 10m}
  rules:     # each message that the worker publishes needs the lease of its order
    - {exchange: "*", identity: {target_id: "{any:body.order_id}"}}
couch:
  rules:     # so does each document that it writes
    - {database: "*", identity: {target_id: "{any:doc.order_id}"}}
