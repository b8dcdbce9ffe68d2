# Prometheus alert rules for Fencerider sidecars. List this file under rule_files in prometheus.yml.
# docs/runbook.md explains each alert in more detail.
groups:
  - name: fencerider
    rules:
      # increase() misses anything that a sidecar counted before its first scrape. This rule exposes those early counts for
      # 15 minutes. It covers all series of a process that is less than 15 minutes old, and new series of a process that is
      # at most an hour old. The age limit keeps old alerts from firing again after you relabel a scrape target or replace
      # Prometheus. The alerts select a counter by its label: kind, reason, sink and result each belong to only one of the
      # four counters. Keep this rule in the same group as the alerts, and above them.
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
          summary: "{{ $labels.instance }}: the readiness check {{ $labels.check }} is failing"
          description: "The check has been failing for two minutes, so writes through this sidecar are refused or delayed. The sidecar's /readyz endpoint shows the cause."
      - alert: FenceriderStoreForgot
        expr: >-
          sum by (job, kind) (increase(fencerider_alerts_total{kind="forgotten"}[15m]) > 0
          or fencerider:counted_early{kind="forgotten"})
        labels: {severity: critical}
        annotations:
          summary: "Valkey has lost data or restarted without a registry, so Fencerider is refusing writes in this namespace"
          description: "Writes are refused until you run `fencerider recover`. Check the sidecar logs first to see what was lost."
      - alert: FenceriderStoreHealed
        expr: >-
          sum by (job) (increase(fencerider_alerts_total{kind="healed"}[15m]) > 0
          or fencerider:counted_early{kind="healed"})
        labels: {severity: warning}
        annotations:
          summary: "Valkey lost data, and the sidecars recovered automatically"
          description: "No action is needed. The sidecar logs and the audit log show what was lost."
      - alert: FenceriderStoreWillForget
        expr: >-
          sum by (job) (increase(fencerider_alerts_total{kind="replay"}[2h]) > 0
          or max_over_time(fencerider:counted_early{kind="replay"}[105m]))
        labels: {severity: critical}
        annotations:
          summary: "Valkey will lose leases and fencing token counters at its next restart"
          description: "Nothing has been lost yet. Fix Valkey's ACL file before Valkey restarts. See docs/setup.md#valkeys-requirements"
      - alert: FenceriderQuarantine
        expr: max by (job) (fencerider_locks_quarantined) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "accepted writes can't be delivered and have been quarantined"
          description: "Run `fencerider quarantine list` to see the writes. Fix the cause, such as a missing database or exchange, and then retry the writes, or drop them."
      - alert: FenceriderResultLost
        expr: >-
          sum by (job, instance) (increase(fencerider_alerts_total{kind="lost_result"}[15m]) > 0
          or fencerider:counted_early{kind="lost_result"})
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }}: a job's result was dropped: one of its writes was refused, and the job won't be retried"
          description: "`fencerider status` shows the job's key and why the write was refused. Fix the cause, and then resend the job. See docs/dead-letter-queues.md"
      # This alert needs per-queue metrics from RabbitMQ's rabbitmq_prometheus plugin. On each node, scrape either
      # /metrics/per-object or /metrics/detailed?family=queue_coarse_metrics.
      - alert: FenceriderDeadLetters
        expr: >-
          max by (job, vhost, queue) (rabbitmq_queue_messages{queue=~".+[.]dead"}
          or rabbitmq_detailed_queue_messages{queue=~".+[.]dead"}) > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "the dead-letter queue {{ $labels.queue }} has {{ $value }} message(s)"
          description: "These jobs were dead-lettered and haven't been completed. List them with `fencerider dead-letters list`, fix the cause, and resend the jobs that you still need. See docs/dead-letter-queues.md"
      - alert: FenceriderJobRefused
        expr: >-
          sum by (job, instance) (increase(fencerider_alerts_total{kind="job_refused"}[15m]) > 0
          or fencerider:counted_early{kind="job_refused"})
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: a job keeps being retried because the sidecar refuses one of its writes in every attempt"
          description: "Later jobs with the same key are blocked until this job succeeds. Run `fencerider status` to see why the write is refused, and fix the cause."
      - alert: FenceriderJobFailing
        expr: >-
          sum by (job, instance) (increase(fencerider_alerts_total{kind="job_failing"}[15m]) > 0
          or fencerider:counted_early{kind="job_failing"})
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: a job keeps being requeued, timing out or crashing its worker"
          description: "Later jobs with the same key are blocked. Find the job with `fencerider failures` or in the sidecar's log, and then fix the cause or cancel the job. See docs/runbook.md"
      - alert: FenceriderJobGivenUp
        expr: >-
          sum by (job, instance) (increase(fencerider_alerts_total{kind="job_given_up"}[15m]) > 0
          or fencerider:counted_early{kind="job_given_up"})
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: a job was rejected because it exceeded max_requeues"
          description: "`fencerider failures` shows the job and its last error. Fix the cause, and then resend the job from the dead-letter queue. See docs/dead-letter-queues.md"
      - alert: FenceriderJobSuperseded
        expr: >-
          sum by (job, instance) (increase(fencerider_alerts_total{kind="job_superseded"}[15m]) > 0
          or fencerider:counted_early{kind="job_superseded"})
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: a job keeps being retried although a newer result has superseded its write"
          description: "Retrying can't succeed, because a newer result is already stored. Change the worker to acknowledge a job whose write is refused with 403 superseded. `fencerider status` shows the queue."
      - alert: FenceriderResultsUnordered
        expr: >-
          sum by (job, instance) (increase(fencerider_alerts_total{kind="origin_shared_lock"}[15m]) > 0
          or fencerider:counted_early{kind="origin_shared_lock"})
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: results can't be ordered, because the worker that stores them uses the same lock as the worker that publishes them"
          description: "In the policy, give the worker that stores the results a different actor_name from the worker that publishes them. `fencerider status` shows the queue."
      - alert: FenceriderOtherTrouble
        expr: >-
          sum by (job, kind) (increase(fencerider_alerts_total{kind!~"lost_result|job_refused|job_failing|job_given_up|job_superseded|origin_shared_lock|forgotten|healed|quarantined|replay"}[15m]) > 0
          or fencerider:counted_early{kind!="", kind!~"lost_result|job_refused|job_failing|job_given_up|job_superseded|origin_shared_lock|forgotten|healed|quarantined|replay"})
        labels: {severity: warning}
        annotations:
          summary: "a sidecar reported a problem that needs an operator: {{ $labels.kind }}"
          description: "Look for error-level entries in the sidecar logs. docs/runbook.md#alerts explains each kind of problem."
      - alert: FenceriderLeasesLost
        expr: >-
          sum by (job, reason) (increase(fencerider_lease_losses_total{reason!~"released|revoked|force_released|max_lifetime|shutting_down"}[10m]) > 0
          or fencerider:counted_early{reason!="", reason!~"released|revoked|force_released|max_lifetime|shutting_down"})
        labels: {severity: warning}
        annotations:
          summary: "sidecars are losing leases unexpectedly (reason: {{ $labels.reason }})"
          description: "The affected workers have to stop and redo their work. Check whether the machine is pausing, and whether Valkey is slow or unreachable."
      - alert: FenceriderRenewalsFail
        expr: sum by (job, instance) (rate(fencerider_lease_renewals_total{result="failed"}[5m])) > 0.1 * sum by (job, instance) (rate(fencerider_lease_renewals_total[5m]))
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: more than 10% of lease renewals are failing"
          description: "If this continues, leases will expire and their jobs will be retried. Check whether Valkey is slow or unreachable."
      - alert: FenceriderWritesRefused
        expr: sum by (job, adapter, code) (rate(fencerider_verdicts_total{code=~"lease_backend_unavailable|upstream_unavailable|lease_outcome_unknown|internal_error"}[5m])) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "writes through the {{ $labels.adapter }} proxy are failing with {{ $labels.code }}"
          description: "These writes are failing because a server is slow or unreachable, not because a lease was lost. Check Valkey, CouchDB and RabbitMQ, and look up the error code in docs/errors.md"
      - alert: FenceriderLockBlocked
        expr: max by (job, lock_key, waits_for) (fencerider_lock_blocked_seconds) > 30
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "writes under the lock {{ $labels.lock_key }} are blocked, waiting for {{ $labels.waits_for }}"
          description: "Run `fencerider status` or `fencerider doctor` to see which key the lock belongs to. docs/runbook.md explains how to unblock it."
      - alert: FenceriderTargetBusy
        expr: max by (job, instance) (fencerider_target_wait_seconds) > 60
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has been waiting for over a minute for a key whose lease is held by another worker"
          description: "Run `fencerider status` to see the key, and `fencerider why KEY` to see who holds its lease."
      - alert: FenceriderWorkerIdle
        expr: >-
          max by (job, instance) (fencerider_job_oldest_seconds{state="waiting"}) > 60
          unless on (job, instance) (fencerider_jobs{state="in_hand"} > 0 or fencerider_target_wait_seconds > 60)
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: the worker is idle although jobs are waiting in its sidecar"
          description: "The jobs may be blocked by a revocation, or by a stale attempt (one that lost its lease but may still be running). `fencerider status` shows what each job is waiting for."
      - alert: FenceriderQueueStalled
        expr: max by (job, instance, queue) (fencerider_queue_stalled_seconds) > 120
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }}: one key has stalled the queue {{ $labels.queue }} for three minutes"
          description: "Jobs for other keys are waiting in RabbitMQ although the worker has room. `fencerider status` shows the key, its holder and the limit that was reached."
      - alert: FenceriderNoConsumer
        expr: max by (job, instance) (fencerider_no_consumer_seconds) > 300
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: the worker has had no RabbitMQ consumer and no job for six minutes"
          description: "Restart the worker, or set FENCERIDER_NO_CONSUMER_TIMEOUT to have it restarted automatically. Exclude workers from this alert if they only publish, or if they poll less often than every five minutes."
      - alert: FenceriderJobSlow
        expr: max by (job, instance) (fencerider_job_oldest_seconds{state="in_hand"}) > 420
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: a job has held its lease for eight minutes"
          description: "The job may be hung. `fencerider status` shows whether other jobs are waiting for its key, and how long it has until it times out. If your jobs normally take this long, raise this alert's threshold."
      - alert: FenceriderCommitsStay
        expr: max by (job) (fencerider_locks_unfinished) > 0 and min_over_time(max by (job) (fencerider_locks_unfinished)[15m:1m]) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "there have been accepted but undelivered writes for more than 15 minutes"
          description: "Run `fencerider log list` to see the writes. Check that the sidecars' user has permission to make them in CouchDB or RabbitMQ."
      - alert: FenceriderStoreUnproved
        expr: max by (job) (fencerider_store_unproved) == 1
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "Valkey restarted over 30 minutes ago, and its fencing token counters still haven't been verified against the registry"
          description: "Until that check finishes, each lock is verified individually when its lease is acquired. Check whether the registry database in CouchDB is slow or unreachable."
      - alert: FenceriderAuditLost
        expr: >-
          sum by (job, sink) (increase(fencerider_audit_failures_total[10m]) > 0
          or fencerider:counted_early{sink!=""})
        labels: {severity: warning}
        annotations:
          summary: "audit events can't be written to the audit sink {{ $labels.sink }}"
          description: "Operators can't revoke or force-release leases until audit events can be written again. Check the sidecar logs for the error."
      - alert: FenceriderProtectsNothing
        expr: max by (job, instance) (fencerider_observing) == 1
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is in observe mode, so it isn't fencing any writes"
          description: "The sidecar's log and fencerider_verdicts_total show which writes it would have refused. Set FENCERIDER_MODE=enforce to turn fencing on."
      - alert: FenceriderReloadFailed
        expr: >-
          sum by (job, instance) (increase(fencerider_reloads_total{result="failed"}[15m]) > 0
          or fencerider:counted_early{result="failed"})
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: reloading the policy or the certificates failed"
          description: "The sidecar is still using the previous version. Run `fencerider reload` to see the error."
      - alert: FenceriderStoreNearlyFull
        expr: max by (job) (fencerider_store_memory_ratio) >= 0.8
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Valkey is using {{ $value | humanizePercentage }} of its memory"
          description: "Once Valkey is full, no lease can be acquired and no fenced write is accepted. Give Valkey more memory. See docs/sizing.md#size-valkey"
      - alert: FenceriderSlowStore
        expr: histogram_quantile(0.99, sum by (job, le) (rate(fencerider_begin_seconds_bucket[5m]))) > 0.5
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "the p99 latency of the lease check in Valkey is above 500 ms"
          description: "Every fenced write waits for this check. Check the latency of Valkey's disk, and of the network between the sidecars and Valkey."
      - alert: FenceriderCertificateEnds
        expr: min by (job, holder) (fencerider_certificate_days_left) < 14
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "the TLS certificate of {{ $labels.holder }} expires in {{ $value | printf \"%.0f\" }} days"
          description: "Renew the certificate. If it is the sidecar's own certificate, run `fencerider reload` afterwards."
