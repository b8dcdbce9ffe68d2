# Policy for the workers that name the lease in each write.
version: 2
rabbit:
  unmatched: pass    # Celery's own events and control messages
  acks:
    - {queue: jobs, identity: {target_id: ["{any:body.order_id}", "{any:body.1.order_id}"]}, acquire: on_delivery, lost_job: names_lease}
  rules:
    - {exchange: amq.topic, identity: {target_id: "{any:body.order_id}"}}
couch:
  rules:
    - {database: results, identity: {target_id: "{any:doc.order_id}"}}
