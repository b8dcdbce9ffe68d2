version: 2
couch:
  rules:     # each document needs the lease of the fixed key
    - {database: "*", identity: {target_id: invoices}}
  open:      # the checkpoint passes unchecked
    - {database: "*", endpoints: [_local]}
