version: 2
rabbit:
  acks:  [{queue: jobs, key: order_id}]          # each job runs under the lease of its order
  rules: [{exchange: amq.topic, key: order_id}]  # these messages need that lease
  unmatched: pass                                # other messages pass unfenced
couch:
  rules: [{database: "*", key: order_id}]        # every document needs that lease
