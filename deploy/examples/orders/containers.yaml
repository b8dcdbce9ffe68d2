# Policy of deploy/compose.yaml. Unlike policy.yaml, it lets a producer send new jobs through the sidecar.
version: 2
rabbit:
  acks:
    - {queue: jobs, identity: {target_id: "{any:body.order_id}"}, acquire: on_delivery, retry_and_reply: with_job, yield_after: 10m}
  rules:
    - {exchange: "", fence: off}    # a new job needs no lease
    - {exchange: amq.topic, identity: {target_id: "{any:body.order_id}"}}
couch:
  rules:
    - {database: results, identity: {target_id: "{any:doc.order_id}"}}
