apiVersion: apps/v1
kind: Deployment
metadata:
  name: crawler
spec:
  selector:
    matchLabels: {app: crawler}
  template:
    metadata:
      labels: {app: crawler}
    spec:
      containers:
        - name: worker
          image: registry.example.com/crawler:1
          command: [/usr/bin/python3, -B, deploy/examples/queue/pika_worker.py]
          env:
            - {name: COUCHDB_URL, value: "http://couchdb:5984"}
            - name: AMQP_URL
              valueFrom: {secretKeyRef: {name: crawler, key: broker}}
          securityContext:
            runAsNonRoot: true
            runAsUser: 1000
            seccompProfile: {type: RuntimeDefault}
            allowPrivilegeEscalation: false
            capabilities: {drop: [ALL]}
