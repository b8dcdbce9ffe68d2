# Policy for transfer_worker.py. A job has the lease of one account, and changes only that account's document.
version: 2
rabbit:
  acks: [{queue: jobs, key: account}]
  unmatched: pass  # the job that credits the other account
couch:
  rules: [{database: results, key: _id}]
