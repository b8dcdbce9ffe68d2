image: registry.example.com/worker:1
fencerider:
  image: registry.example.com/fencerider:1
  valkey: {url: "valkey://fencerider@valkey:6379"}
  couchdb: {url: "http://fencerider@couchdb:5984"}
  amqp: {url: "amqp://fencerider@rabbitmq:5672"}
