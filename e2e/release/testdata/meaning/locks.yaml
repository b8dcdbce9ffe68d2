# Each job is delivered under each policy. A record has the lock that the job gets.
# Add entries, and change none: the records of the releases name them.
policies:
  two places: |
    acks: [{queue: "*", identity: {target_id: ["{any:body.0.0}", "{any:body.1.order_id}"]}, acquire: on_delivery}]
  first argument: |
    acks: [{queue: "*", identity: {target_id: "order:{any:body.0.0}", workflow_name: shop}, acquire: on_delivery}]
  header or field: |
    acks: [{queue: "*", identity: {target_id: ["{header.key}", "{body.order.id}", "{sha256:body.url}"]}, acquire: on_delivery}]
  whole body: |
    acks: [{queue: "*", identity: {target_id: "{any:body}"}, acquire: on_delivery}]
  kinds: |
    acks:
      - {queue: "*", when: {header.task: tasks.ping}, fence: off}
      - {queue: "*", when: {header.task: "tasks.*"}, identity: {target_id: "order:{any:body.0.0}"}, acquire: on_delivery}
      - {queue: "*", when: {type: [joined, left]}, identity: {target_id: "user:{any:body.id}"}, acquire: on_delivery}
      - {queue: "*", when: {body.order.id: "7"}, identity: {target_id: seven}, acquire: on_delivery}

jobs:
  text first: {body: '[["a"], {"order_id": "o"}, {}]'}
  URL first: {body: '[["https://example.com/a"], {"order_id": "o"}, {}]'}
  empty text first: {body: '[[""], {"order_id": "o"}, {}]'}
  integer first: {body: '[[20], {"order_id": "o"}, {}]'}
  long integer first: {body: '[[123456789012345678901234], {"order_id": "o"}, {}]'}
  fraction first: {body: '[[19.99], {"order_id": "o"}, {}]'}
  whole float first: {body: '[[20.0], {"order_id": "o"}, {}]'}
  whole float alone: {body: '[[20.0], {}, {}]'}
  decimal first: {body: '[[{"__type__": "decimal", "__value__": "19.99"}], {"order_id": "o"}, {}]'}
  date first: {body: '[[{"__type__": "date", "__value__": "2030-01-02"}], {"order_id": "o"}, {}]'}
  UUID first: {body: '[[{"__type__": "uuid", "__value__": {"hex": "00112233445566778899aabbccddeeff"}}], {"order_id": "o"}, {}]'}
  boolean first: {body: '[[true], {"order_id": "o"}, {}]'}
  object first: {body: '[[{"id": 1}], {"order_id": "o"}, {}]'}
  NaN beside the key: {body: '[["a", NaN], {}, {}]'}
  keyword alone: {body: '[[], {"order_id": 7}, {}]'}
  arguments in a string: {body: '["[1]", {"order_id": "o"}, {}]'}
  nested field: {body: '{"order": {"id": 7}, "url": "u"}'}
  field in a string: {body: '{"order": "{\"id\": 7}", "url": "u"}'}
  repeated field: {body: '{"order": {"id": 7, "id": 8}, "url": "u"}'}
  text in a header: {headers: {key: h}, body: '{"order": {"id": 8}}'}
  integer in a header: {headers: {key: 20}, body: '{"order": {"id": 8}}'}
  whole float in a header: {headers: {key: 20.0}, body: '{"order": {"id": 8}}'}
  plain text: {body: order-7 ship today}
  JSON string: {body: '"order-7"'}
  no body: {}
  task: {headers: {task: tasks.ship}, body: '[[7], {}, {}]'}
  exempt task: {headers: {task: tasks.ping}, body: '[[7], {}, {}]'}
  unknown task: {headers: {task: other.ship}, body: '[[7], {}, {}]'}
  typed event: {type: left, body: '{"id": 7}'}
