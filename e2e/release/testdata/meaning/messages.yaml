# Under each policy, a run of a job sends one message: while it is running, when it is lost, and when it is lost and has
# had a write refused. A record says whether the message is fenced, passed, withheld or refused.
# Add entries, and change none: the records of the releases name them.
#
# KEY is different for each run. OUT is the queue for replies and next steps, which gets all messages without own_route.
policies:
  others pass: |
    unmatched: pass
    acks: [{queue: "*", identity: {target_id: ["{body.order}", "{body.0.0}"]}, acquire: on_delivery, retry_and_reply: with_job}]
  others are denied: |
    acks: [{queue: "*", identity: {target_id: ["{body.order}", "{body.0.0}"]}, acquire: on_delivery, retry_and_reply: with_job}]
  others are fenced: |
    rules: [{exchange: "*", identity: {target_id: ["{body.order}", "{body.0.0}"]}, unidentified: pass}]
    acks: [{queue: "*", identity: {target_id: ["{body.order}", "{body.0.0}"]}, acquire: on_delivery, retry_and_reply: with_job}]
  by rules: |
    unmatched: pass
    acks: [{queue: "*", identity: {target_id: ["{body.order}", "{body.0.0}"]}, acquire: on_delivery}]

jobs:
  - job: {correlation_id: c-KEY, reply_to: OUT, type: price, body: '{"order": "KEY"}'}
    sends:
      reply: {correlation_id: c-KEY, body: done}
      reply to another job: {correlation_id: other-KEY, body: done}
      retry: {own_route: true, correlation_id: c-KEY, body: '{"order": "KEY"}'}
      counted retry: {own_route: true, correlation_id: c-KEY, body: '{"order": "KEY", "try": 2}'}
  - job: {correlation_id: c-KEY, type: price, body: '{"order": "KEY"}'}
    sends:
      forwarded job: {correlation_id: c-KEY, body: '{"order": "KEY"}'}
      job with its result: {correlation_id: c-KEY, body: '{"order": "KEY", "price": 5}'}
      other kind with the result: {correlation_id: c-KEY, type: bill, body: '{"order": "KEY", "price": 5}'}
      other kind with the same body: {correlation_id: c-KEY, type: bill, body: '{"order": "KEY"}'}
      other id with the same body: {own_route: true, correlation_id: other-KEY, body: '{"order": "KEY"}'}
      event without an id: {body: '{"order": "KEY", "price": 5}'}
  - job: {reply_to: OUT, body: '{"order": "KEY"}'}
    sends:
      reply without an id: {body: done}
  - job: {correlation_id: t-KEY, headers: {task: ship, id: t-KEY, retries: 0}, body: '[["KEY"], {}, {}]'}
    sends:
      retry of a task: {own_route: true, correlation_id: t-KEY, headers: {task: ship, id: t-KEY, retries: 1}, body: '[["KEY"], {}, {}]'}
      delayed retry of a task: {correlation_id: t-KEY, headers: {task: ship, id: t-KEY, retries: 1}, body: '[["KEY"], {}, {}]'}
      child task: {correlation_id: u-KEY, headers: {task: bill, id: u-KEY, parent_id: t-KEY, retries: 0}, body: '[["KEY", 5], {}, {}]'}
