# Policy for transfer_worker.py. Each job holds the lease on one account, and changes only that account's document.
version: 2
rabbit:
  acks: [{queue: jobs, key: account}]
  unmatched: pass  # lets a job publish the follow-up job that credits the other account
couch:
  rules: [{database: results, key: _id}]
