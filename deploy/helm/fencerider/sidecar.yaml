# What a pod needs for a sidecar. `fencerider inject` and the templates of this chart read this file,
# and replace the placeholders.
labels:
  # Network policies and the pod monitor find pods by this label.
  fencerider/sidecar: "true"

sidecar:
  name: fencerider
  image: "@IMAGE@"
  # An init container with this policy starts before the worker, restarts alone, and ends after the worker.
  restartPolicy: Always
  args: [run]
  envFrom:
    - configMapRef: {name: "@NAME@"}
    # FENCERIDER_API_KEYS and FENCERIDER_API_PEPPER, for operators who take leases away.
    - secretRef: {name: "@SECRET@-api-keys", optional: true}
  env:
    # Files with passwords would need fsGroup, which changes the owner of the worker's volumes.
    - name: FENCERIDER_VALKEY_PASSWORD
      valueFrom: {secretKeyRef: {name: "@SECRET@", key: valkey-password, optional: true}}
    - name: FENCERIDER_COUCHDB_PASSWORD
      valueFrom: {secretKeyRef: {name: "@SECRET@", key: couchdb-password, optional: true}}
    - name: FENCERIDER_AMQP_PASSWORD
      valueFrom: {secretKeyRef: {name: "@SECRET@", key: amqp-password, optional: true}}
    - {name: FENCERIDER_COUCH_LISTEN, value: "127.0.0.1:5984"}
    - {name: FENCERIDER_AMQP_LISTEN, value: "127.0.0.1:5672"}
    # The kubelet sends its probes from outside the pod.
    - {name: FENCERIDER_ADMIN_LISTEN, value: "0.0.0.0:9464"}
    - {name: FENCERIDER_EXPOSE, value: admin}
    # Others reach that port, too. With this token the worker's probes prove that they are the kubelet's.
    - {name: FENCERIDER_SERVICE_PROBE_TOKEN, value: "@PROBE_TOKEN@"}
    - {name: FENCERIDER_SOCKET_DIR, value: /run/fencerider}
    - {name: FENCERIDER_STATE_FILE, value: /var/lib/fencerider/state.json}
  ports:
    - {name: fencerider, containerPort: 9464}
  # The worker starts after this probe. Another pod may hold a fixed target for long, so the probe waits for weeks.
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
  # These settings satisfy the Pod Security level "restricted" in any pod.
  securityContext:
    runAsNonRoot: true
    seccompProfile: {type: RuntimeDefault}
    allowPrivilegeEscalation: false
    readOnlyRootFilesystem: true
    capabilities: {drop: [ALL]}
  # There is no CPU limit, since a throttled sidecar renews its leases late. The sidecar keeps to the limit of memory.
  resources:
    requests: {cpu: 50m, memory: 64Mi}
    limits: {memory: 512Mi}
  volumeMounts:
    - {name: fencerider-sockets, mountPath: /run/fencerider}
    - {name: fencerider-state, mountPath: /var/lib/fencerider}
    - {name: fencerider-tmp, mountPath: /tmp}
    - {name: fencerider-files, mountPath: /etc/fencerider, readOnly: true}
    - {name: fencerider-secrets, mountPath: /run/secrets/fencerider, readOnly: true}

worker:
  env:
    - {name: COUCHDB_URL, value: "http://127.0.0.1:5984"}
    - {name: AMQP_URL, value: "amqp://127.0.0.1:5672"}
    - {name: FENCERIDER_EVENTS_SOCKET, value: /run/fencerider/events.sock}
    - {name: FENCERIDER_CONTROL_SOCKET, value: /run/fencerider/control.sock}
  # The sidecar answers these probes. By them the kubelet restarts a worker after a lost lease or a stale attempt.
  startupProbe:
    httpGet:
      path: /worker/startupz
      port: 9464
      httpHeaders:
        - {name: Fencerider-Probe, value: "@PROBE_TOKEN@"}
    periodSeconds: 1
    timeoutSeconds: 2
    failureThreshold: 300
  livenessProbe:
    httpGet:
      path: /worker/livez
      port: 9464
      httpHeaders:
        - {name: Fencerider-Probe, value: "@PROBE_TOKEN@"}
    periodSeconds: 3
    timeoutSeconds: 2
    failureThreshold: 4
    terminationGracePeriodSeconds: 15
  volumeMounts:
    - {name: fencerider-sockets, mountPath: /run/fencerider, readOnly: true}

volumes:
  # An observing sidecar also saves its samples here, which can take several MiB. Only what is written takes memory.
  - name: fencerider-sockets
    emptyDir: {medium: Memory, sizeLimit: 64Mi}
  # With the state file, a restarted container takes up its leases again.
  - name: fencerider-state
    emptyDir: {medium: Memory, sizeLimit: 64Mi}
  # Attachments of unknown length are stored here until they are complete, and jobs that wait while memory is short.
  - name: fencerider-tmp
    emptyDir: {sizeLimit: 2Gi}
  - name: fencerider-files
    configMap: {name: "@NAME@-files"}
  # For private keys, in a pod with fsGroup. The mode is 0440, since the sidecar refuses keys that others can read.
  - name: fencerider-secrets
    secret: {secretName: "@SECRET@", defaultMode: 288}
