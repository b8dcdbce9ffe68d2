# Many targets, one for each pod: the target of pod shard-0 is shard-0.
# `fencerider inject` has added the sidecar, which needs the Helm chart; see docs/kubernetes.md.
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: shard
  labels:
    fencerider/sidecar: "true"
spec:
  replicas: 3
  serviceName: shard
  podManagementPolicy: Parallel
  selector:
    matchLabels: {app.kubernetes.io/name: shard}
  template:
    metadata:
      labels:
        app.kubernetes.io/name: shard
        fencerider/sidecar: "true"
      annotations:
        fencerider/target: "{pod}"
        fencerider/replaced: '{"container":"worker","env":{"AMQP_URL":null,"COUCHDB_URL":null,"FENCERIDER_CONTROL_SOCKET":null,"FENCERIDER_EVENTS_SOCKET":null},"livenessProbe":null,"startupProbe":null,"terminationGracePeriodSeconds":null}'
    spec:
      automountServiceAccountToken: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        seccompProfile: {type: RuntimeDefault}
      containers:
        - name: worker
          image: registry.example.com/worker:1
          securityContext:
            allowPrivilegeEscalation: false
            capabilities: {drop: [ALL]}
          env:
            - {name: COUCHDB_URL, value: "http://127.0.0.1:5984"}
            - {name: AMQP_URL, value: "amqp://127.0.0.1:5672"}
            - {name: FENCERIDER_EVENTS_SOCKET, value: "/run/fencerider/events.sock"}
            - {name: FENCERIDER_CONTROL_SOCKET, value: "/run/fencerider/control.sock"}
          volumeMounts:
            - {name: fencerider-sockets, mountPath: /run/fencerider, readOnly: true}
          startupProbe:
            httpGet:
              path: /worker/startupz
              port: 9464
              httpHeaders:
                - {name: "Fencerider-Probe", value: "be8f5e8966412a5355c78fbf11b3519a"}
            periodSeconds: 1
            timeoutSeconds: 2
            failureThreshold: 300
          livenessProbe:
            httpGet:
              path: /worker/livez
              port: 9464
              httpHeaders:
                - {name: "Fencerider-Probe", value: "be8f5e8966412a5355c78fbf11b3519a"}
            periodSeconds: 3
            timeoutSeconds: 2
            failureThreshold: 4
            terminationGracePeriodSeconds: 15
      terminationGracePeriodSeconds: 60
      initContainers:
        - name: fencerider
          image: "registry.example.com/fencerider:1"
          restartPolicy: Always
          args: [run]
          envFrom:
            - configMapRef: {name: "fencerider"}
            - secretRef: {name: "fencerider-api-keys", optional: true}
          env:
            - name: FENCERIDER_VALKEY_PASSWORD
              valueFrom: {secretKeyRef: {name: "fencerider", key: valkey-password, optional: true}}
            - name: FENCERIDER_COUCHDB_PASSWORD
              valueFrom: {secretKeyRef: {name: "fencerider", key: couchdb-password, optional: true}}
            - name: FENCERIDER_AMQP_PASSWORD
              valueFrom: {secretKeyRef: {name: "fencerider", key: amqp-password, optional: true}}
            - {name: FENCERIDER_COUCH_LISTEN, value: "127.0.0.1:5984"}
            - {name: FENCERIDER_AMQP_LISTEN, value: "127.0.0.1:5672"}
            - {name: FENCERIDER_ADMIN_LISTEN, value: "0.0.0.0:9464"}
            - {name: FENCERIDER_EXPOSE, value: admin}
            - {name: FENCERIDER_SERVICE_PROBE_TOKEN, value: "be8f5e8966412a5355c78fbf11b3519a"}
            - {name: FENCERIDER_SOCKET_DIR, value: /run/fencerider}
            - {name: FENCERIDER_STATE_FILE, value: /var/lib/fencerider/state.json}
            - name: POD_NAME
              valueFrom: {fieldRef: {fieldPath: "metadata.name"}}
            - {name: FENCERIDER_LEASE_TARGET_ID, value: "$(POD_NAME)"}
          ports:
            - {name: fencerider, containerPort: 9464}
          startupProbe:
            httpGet: {path: /startupz, port: 9464}
            periodSeconds: 2
            timeoutSeconds: 4
            failureThreshold: 1000000
          livenessProbe:
            httpGet: {path: /livez, port: 9464}
            periodSeconds: 10
            timeoutSeconds: 2
            failureThreshold: 3
          readinessProbe:
            httpGet: {path: /readyz, port: 9464}
            periodSeconds: 5
            timeoutSeconds: 4
            failureThreshold: 2
          securityContext:
            runAsNonRoot: true
            seccompProfile: {type: RuntimeDefault}
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          resources:
            requests: {cpu: 50m, memory: 64Mi}
            limits: {memory: 512Mi}
          volumeMounts:
            - {name: fencerider-sockets, mountPath: /run/fencerider}
            - {name: fencerider-state, mountPath: /var/lib/fencerider}
            - {name: fencerider-tmp, mountPath: /tmp}
            - {name: fencerider-files, mountPath: /etc/fencerider, readOnly: true}
            - {name: fencerider-secrets, mountPath: /run/secrets/fencerider, readOnly: true}
      volumes:
        - name: fencerider-sockets
          emptyDir: {medium: Memory, sizeLimit: 64Mi}
        - name: fencerider-state
          emptyDir: {medium: Memory, sizeLimit: 64Mi}
        - name: fencerider-tmp
          emptyDir: {sizeLimit: 2Gi}
        - name: fencerider-files
          configMap: {name: "fencerider-files"}
        - name: fencerider-secrets
          secret: {secretName: "fencerider", defaultMode: 288}
