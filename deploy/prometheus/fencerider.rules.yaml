# Alerts for sidecars. Each one says what is wrong and what to do; docs/troubleshooting.md has more. Name
# this file under rule_files in prometheus.yml.
groups:
  - name: fencerider
    rules:
      # increase() misses what a sidecar has counted before its first scrape. This rule has those counts for 15 minutes:
      # of a process that is younger, and of a new series of a process that is at most an hour old. So a new label of
      # the target, or a new Prometheus, repeats no old alert. Only one of these counters has each of the labels
      # kind, reason, sink and result. Keep this rule above the alerts, in their group.
      - record: fencerider:counted_early
        expr: >-
          last_over_time({__name__=~"fencerider_alerts_total|fencerider_lease_losses_total|fencerider_audit_failures_total|fencerider_reloads_total"}[15m]) > 0
          unless (
            last_over_time({__name__=~"fencerider_alerts_total|fencerider_lease_losses_total|fencerider_audit_failures_total|fencerider_reloads_total"}[1h] offset 15m)
            unless on (job, instance) time() - last_over_time(process_start_time_seconds[15m]) < 900
          )
          unless ignoring (kind, reason, sink, result) time() - last_over_time(process_start_time_seconds[15m]) > 3600
      - alert: FenceriderNotReady
        expr: min by (job, instance, check) (fencerider_check_ok) == 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: the check {{ $labels.check }} fails"
          description: "For two minutes. Its workers' writes are refused or wait. /readyz of the sidecar says more."
      - alert: FenceriderStoreForgot
        expr: >-
          sum by (job, kind) (increase(fencerider_alerts_total{kind="forgotten"}[15m]) > 0
          or fencerider:counted_early{kind="forgotten"})
        labels: {severity: critical}
        annotations:
          summary: "the lease store has lost data, or has restarted without a registry, and the namespace is closed"
          description: "Every write is refused until `fencerider recover` has run. Look at the log first."
      - alert: FenceriderStoreHealed
        expr: >-
          sum by (job) (increase(fencerider_alerts_total{kind="healed"}[15m]) > 0
          or fencerider:counted_early{kind="healed"})
        labels: {severity: warning}
        annotations:
          summary: "the lease store has lost data, and work goes on"
          description: "The sidecars' logs and the audit say what was lost. No command is needed."
      - alert: FenceriderStoreWillForget
        expr: >-
          sum by (job) (increase(fencerider_alerts_total{kind="replay"}[2h]) > 0
          or max_over_time(fencerider:counted_early{kind="replay"}[105m]))
        labels: {severity: critical}
        annotations:
          summary: "the lease store will lose leases and counters when it restarts"
          description: "Its ACL file must be changed before that: docs/production.md#valkey. Nothing is lost yet."
      - alert: FenceriderQuarantine
        expr: max by (job) (fencerider_locks_quarantined) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "accepted writes are in quarantine and not delivered"
          description: "`fencerider quarantine list` shows them; retry them when what was missing is there again, or drop them."
      - alert: FenceriderResultLost
        expr: >-
          sum by (job, instance) (increase(fencerider_alerts_total{kind="lost_result"}[15m]) > 0
          or fencerider:counted_early{kind="lost_result"})
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }}: a job was acknowledged or rejected, and one of its writes was refused"
          description: "`fencerider status` names the target and the refusal. Remove the cause, and send the job again: docs/dead-letters.md"
      # RabbitMQ's plugin rabbitmq_prometheus names queues at /metrics/per-object, and at
      # /metrics/detailed?family=queue_coarse_metrics. Scrape one of these on each node.
      - alert: FenceriderDeadLetters
        expr: >-
          max by (job, vhost, queue) (rabbitmq_queue_messages{queue=~".+[.]dead"}
          or rabbitmq_detailed_queue_messages{queue=~".+[.]dead"}) > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "dead letters wait in {{ $labels.queue }}: {{ $value }}"
          description: "These jobs are not done. Remove the cause, and choose those to send again with `fencerider dead-letters list`: docs/dead-letters.md"
      - alert: FenceriderJobRefused
        expr: >-
          sum by (job, instance) (increase(fencerider_alerts_total{kind="job_refused"}[15m]) > 0
          or fencerider:counted_early{kind="job_refused"})
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: the sidecar refuses a write in every run of a job"
          description: "The job stays, and its target's later jobs wait. `fencerider status` names the cause."
      - alert: FenceriderJobFailing
        expr: >-
          sum by (job, instance) (increase(fencerider_alerts_total{kind="job_failing"}[15m]) > 0
          or fencerider:counted_early{kind="job_failing"})
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: a job is requeued in every run, keeps timing out, or keeps crashing its worker"
          description: "Later jobs of its key wait. `fencerider failures` and the sidecar's log name the job. Remove the cause, or end the job: docs/when-a-job-fails.md"
      - alert: FenceriderJobGivenUp
        expr: >-
          sum by (job, instance) (increase(fencerider_alerts_total{kind="job_given_up"}[15m]) > 0
          or fencerider:counted_early{kind="job_given_up"})
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: a job was rejected under max_requeues"
          description: "`fencerider failures` names the job and its last error. Remove the cause, and send the job again: docs/dead-letters.md"
      - alert: FenceriderJobSuperseded
        expr: >-
          sum by (job, instance) (increase(fencerider_alerts_total{kind="job_superseded"}[15m]) > 0
          or fencerider:counted_early{kind="job_superseded"})
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: a job comes back again and again after superseded"
          description: "Let the worker acknowledge a job after that refusal. `fencerider status` names the queue."
      - alert: FenceriderResultsUnordered
        expr: >-
          sum by (job, instance) (increase(fencerider_alerts_total{kind="origin_shared_lock"}[15m]) > 0
          or fencerider:counted_early{kind="origin_shared_lock"})
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: the storing worker shares the lock of its results, so they are not ordered"
          description: "Give it another actor_name than the sender. `fencerider status` names the queue."
      - alert: FenceriderOtherTrouble
        expr: >-
          sum by (job, kind) (increase(fencerider_alerts_total{kind!~"lost_result|job_refused|job_failing|job_given_up|job_superseded|origin_shared_lock|forgotten|healed|quarantined|replay"}[15m]) > 0
          or fencerider:counted_early{kind!="", kind!~"lost_result|job_refused|job_failing|job_given_up|job_superseded|origin_shared_lock|forgotten|healed|quarantined|replay"})
        labels: {severity: warning}
        annotations:
          summary: "a problem needs an operator: {{ $labels.kind }}"
          description: "The sidecars' logs say what, at level error."
      - alert: FenceriderLeasesLost
        expr: >-
          sum by (job, reason) (increase(fencerider_lease_losses_total{reason!~"released|revoked|force_released|max_lifetime|shutting_down"}[10m]) > 0
          or fencerider:counted_early{reason!="", reason!~"released|revoked|force_released|max_lifetime|shutting_down"})
        labels: {severity: warning}
        annotations:
          summary: "leases are lost: {{ $labels.reason }}"
          description: "Pauses of the machine, or a lease store that is slow or unreachable. Workers stop and start over."
      - alert: FenceriderRenewalsFail
        expr: sum by (job, instance) (rate(fencerider_lease_renewals_total{result="failed"}[5m])) > 0.1 * sum by (job, instance) (rate(fencerider_lease_renewals_total[5m]))
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: more than a tenth of the renewals fail"
          description: "Leases will be lost if this continues."
      - alert: FenceriderWritesRefused
        expr: sum by (job, adapter, code) (rate(fencerider_verdicts_total{code=~"lease_backend_unavailable|upstream_unavailable|lease_outcome_unknown|internal_error"}[5m])) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "writes through {{ $labels.adapter }} are answered {{ $labels.code }}"
          description: "A server is unreachable or slow; the fence does not refuse these writes."
      - alert: FenceriderLockBlocked
        expr: max by (job, lock_key, waits_for) (fencerider_lock_blocked_seconds) > 30
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "the lock {{ $labels.lock_key }} takes no writes: it waits for {{ $labels.waits_for }}"
          description: "`fencerider status` and `fencerider doctor` name its target; docs/troubleshooting.md says what ends the wait."
      - alert: FenceriderTargetBusy
        expr: max by (job, instance) (fencerider_target_wait_seconds) > 60
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} waits for a target that somebody else holds"
          description: "`fencerider status` names the target, and `fencerider why TARGET` its holder."
      - alert: FenceriderWorkerIdle
        expr: >-
          max by (job, instance) (fencerider_job_oldest_seconds{state="waiting"}) > 60
          unless on (job, instance) (fencerider_jobs{state="in_hand"} > 0 or fencerider_target_wait_seconds > 60)
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: jobs wait while the worker has none"
          description: "A lost job or a revocation may be in the way. `fencerider status` says what each job waits for."
      - alert: FenceriderNoConsumer
        expr: max by (job, instance) (fencerider_no_consumer_seconds) > 300
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: the worker has had no consumer and no job for six minutes"
          description: "Restart it, or set FENCERIDER_NO_CONSUMER_TIMEOUT. Exempt workers that only publish, or that poll less often."
      - alert: FenceriderJobSlow
        expr: max by (job, instance) (fencerider_job_oldest_seconds{state="in_hand"}) > 420
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: a job has held its lease for eight minutes"
          description: "It may hang. `fencerider status` shows whether others wait, and the time that is left. Set this rule above your longest job."
      - alert: FenceriderCommitsStay
        expr: max by (job) (fencerider_locks_unfinished) > 0 and min_over_time(max by (job) (fencerider_locks_unfinished)[15m:1m]) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "accepted writes stay unfinished"
          description: "`fencerider log list` shows them. CouchDB or RabbitMQ may refuse them to the sidecars' user."
      - alert: FenceriderStoreUnproved
        expr: max by (job) (fencerider_store_unproved) == 1
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "the lease store has restarted, and its counters are not yet checked against the registry"
          description: "Locks are proved one by one when they are taken meanwhile. The registry may be slow or unreachable."
      - alert: FenceriderAuditLost
        expr: >-
          sum by (job, sink) (increase(fencerider_audit_failures_total[10m]) > 0
          or fencerider:counted_early{sink!=""})
        labels: {severity: warning}
        annotations:
          summary: "audit events are not kept by {{ $labels.sink }}"
          description: "No lease can be taken away until that works again."
      - alert: FenceriderProtectsNothing
        expr: max by (job, instance) (fencerider_observing) == 1
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is in observe mode: every write passes"
          description: "What it would refuse is in fencerider_verdicts_total and in the log. FENCERIDER_MODE=enforce protects."
      - alert: FenceriderReloadFailed
        expr: >-
          sum by (job, instance) (increase(fencerider_reloads_total{result="failed"}[15m]) > 0
          or fencerider:counted_early{result="failed"})
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: policy or certificates could not be reloaded"
          description: "The previous version stays in force. `fencerider reload` says what is wrong."
      - alert: FenceriderStoreNearlyFull
        expr: max by (job) (fencerider_store_memory_ratio) >= 0.8
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "the lease store has used {{ $value | humanizePercentage }} of its memory"
          description: "A full store grants no lease and accepts no write. Give it more memory: Sizing in docs/operations.md."
      - alert: FenceriderSlowStore
        expr: histogram_quantile(0.99, sum by (job, le) (rate(fencerider_begin_seconds_bucket[5m]))) > 0.5
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "one write in a hundred waits more than half a second for the lease store"
          description: "Look at the store's disk and at the network."
      - alert: FenceriderCertificateEnds
        expr: min by (job, holder) (fencerider_certificate_days_left) < 14
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "the certificate of {{ $labels.holder }} expires in {{ $value | printf \"%.0f\" }} days"
          description: "Renew it. `fencerider reload` reads the sidecar's own certificates again."
