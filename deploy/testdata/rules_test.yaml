# For promtool test rules: alerts that come when they must, and stay away when not.
rule_files: [../prometheus/fencerider.rules.yaml]
evaluation_interval: 1m
tests:
  - name: a check fails for a while, and a store forgets
    interval: 1m
    input_series:
      - {series: 'fencerider_check_ok{job="f",instance="a",check="couchdb"}', values: '1 1 0 0 0 0 0 1 1 1'}
      - {series: 'fencerider_check_ok{job="f",instance="a",check="registry"}', values: '1 0 1 1 1 1 1 1 1 1'}
      - {series: 'fencerider_alerts_total{job="f",instance="a",kind="forgotten"}', values: '0 0 0 0 1 1 1 1 1 1'}
    alert_rule_test:
      - {eval_time: 3m, alertname: FenceriderNotReady}
      - eval_time: 5m
        alertname: FenceriderNotReady
        exp_alerts:
          - exp_labels: {severity: warning, job: f, instance: a, check: couchdb}
            exp_annotations:
              summary: "a: the readiness check couchdb is failing"
              description: "The check has been failing for two minutes, so writes through this sidecar are refused or delayed. The sidecar's /readyz endpoint shows the cause."
      - {eval_time: 8m, alertname: FenceriderNotReady}
      - {eval_time: 3m, alertname: FenceriderStoreForgot}
      - eval_time: 5m
        alertname: FenceriderStoreForgot
        exp_alerts:
          - exp_labels: {severity: critical, job: f, kind: forgotten}
            exp_annotations:
              summary: "Valkey has lost data or restarted without a registry, so Fencerider is refusing writes in this namespace"
              description: "Writes are refused until you run `fencerider recover`. Check the sidecar logs first to see what was lost."
  - name: leases that are given back or taken away are no loss
    interval: 1m
    input_series:
      - {series: 'fencerider_lease_losses_total{job="f",instance="a",reason="released"}', values: '0+1x10'}
      - {series: 'fencerider_lease_losses_total{job="f",instance="a",reason="revoked"}', values: '0+1x10'}
      - {series: 'fencerider_lease_losses_total{job="f",instance="b",reason="expired"}', values: '0 0 0 0 0 2 2 2 2 2 2'}
    alert_rule_test:
      - {eval_time: 4m, alertname: FenceriderLeasesLost}
      - eval_time: 6m
        alertname: FenceriderLeasesLost
        exp_alerts:
          - exp_labels: {severity: warning, job: f, reason: expired}
            exp_annotations:
              summary: "sidecars are losing leases unexpectedly (reason: expired)"
              description: "The affected workers have to stop and redo their work. Check whether the machine is pausing, and whether Valkey is slow or unreachable."
  - name: commits that come and go are none that stay
    interval: 1m
    input_series:
      - {series: 'fencerider_locks_unfinished{job="busy",instance="a"}', values: '1 0 1 0 1 0 1 0 1 0 1 0 1 0 1 0 1 0 1 0 1 0 1 0 1 0 1 0 1 0 1 0 1 0 1 0 1 0 1 0'}
      - {series: 'fencerider_locks_unfinished{job="stuck",instance="a"}', values: '1x40'}
      - {series: 'fencerider_locks_quarantined{job="f",instance="a"}', values: '0x20 1x20'}
    alert_rule_test:
      - eval_time: 35m
        alertname: FenceriderCommitsStay
        exp_alerts:
          - exp_labels: {severity: warning, job: stuck}
            exp_annotations:
              summary: "there have been accepted but undelivered writes for more than 15 minutes"
              description: "Run `fencerider log list` to see the writes. Check that the sidecars' user has permission to make them in CouchDB or RabbitMQ."
      - {eval_time: 15m, alertname: FenceriderQuarantine}
      - eval_time: 30m
        alertname: FenceriderQuarantine
        exp_alerts:
          - exp_labels: {severity: critical, job: f}
            exp_annotations:
              summary: "accepted writes can't be delivered and have been quarantined"
              description: "Run `fencerider quarantine list` to see the writes. Fix the cause, such as a missing database or exchange, and then retry the writes, or drop them."
  - name: a slow job idles another worker, a stale attempt idles a third one, and short waits are no fault
    interval: 1m
    input_series:
      - {series: 'fencerider_job_oldest_seconds{job="f",instance="holder",state="in_hand"}', values: '5+60x9'}
      - {series: 'fencerider_job_oldest_seconds{job="f",instance="holder",state="waiting"}', values: '5+60x9'}
      - {series: 'fencerider_jobs{job="f",instance="holder",state="in_hand"}', values: '1x9'}
      - {series: 'fencerider_job_oldest_seconds{job="f",instance="waiter",state="waiting"}', values: '5+60x9'}
      - {series: 'fencerider_target_wait_seconds{job="f",instance="waiter"}', values: '5+60x9'}
      - {series: 'fencerider_job_oldest_seconds{job="f",instance="idle",state="waiting"}', values: '5+60x9'}
      - {series: 'fencerider_jobs{job="f",instance="idle",state="in_hand"}', values: '0x9'}
      - {series: 'fencerider_target_wait_seconds{job="f",instance="brisk"}', values: '4x9'}
    alert_rule_test:
      - {eval_time: 6m, alertname: FenceriderJobSlow}
      - eval_time: 2m
        alertname: FenceriderTargetBusy
        exp_alerts:
          - exp_labels: {severity: warning, job: f, instance: waiter}
            exp_annotations:
              summary: "waiter has been waiting for over a minute for a key whose lease is held by another worker"
              description: "Run `fencerider status` to see the key, and `fencerider why KEY` to see who holds its lease."
      - eval_time: 2m
        alertname: FenceriderWorkerIdle
        exp_alerts:
          - exp_labels: {severity: warning, job: f, instance: idle}
            exp_annotations:
              summary: "idle: the worker is idle although jobs are waiting in its sidecar"
              description: "The jobs may be blocked by a revocation, or by a stale attempt (one that lost its lease but may still be running). `fencerider status` shows what each job is waiting for."
      - eval_time: 8m
        alertname: FenceriderJobSlow
        exp_alerts:
          - exp_labels: {severity: warning, job: f, instance: holder}
            exp_annotations:
              summary: "holder: a job has held its lease for eight minutes"
              description: "The job may be hung. `fencerider status` shows whether other jobs are waiting for its key, and how long it has until it times out. If your jobs normally take this long, raise this alert's threshold."
  - name: a hung job stalls one queue, and the backlogs of two others drain
    interval: 1m
    input_series:
      - {series: 'fencerider_queue_stalled_seconds{job="f",instance="a",queue="hung",limit="look_past"}', values: '5+60x5 stale'}
      - {series: 'fencerider_queue_stalled_seconds{job="f",instance="a",queue="burst",limit="look_past"}', values: '0.3x9'}
      - {series: 'fencerider_queue_stalled_seconds{job="f",instance="a",queue="slow",limit="look_past"}', values: '30 90 150 30 90 150 30 90 150 30'}
    alert_rule_test:
      - {eval_time: 2m, alertname: FenceriderQueueStalled}
      - eval_time: 5m
        alertname: FenceriderQueueStalled
        exp_alerts:
          - exp_labels: {severity: critical, job: f, instance: a, queue: hung}
            exp_annotations:
              summary: "a: one key has stalled the queue hung for three minutes"
              description: "Jobs for other keys are waiting in RabbitMQ although the worker has room. `fencerider status` shows the key, its holder and the limit that was reached."
      - {eval_time: 8m, alertname: FenceriderQueueStalled}
  - name: one worker has lost its consumer, and another one polls every two minutes
    interval: 1m
    input_series:
      - {series: 'fencerider_no_consumer_seconds{job="f",instance="deaf"}', values: '5+60x9'}
      - {series: 'fencerider_no_consumer_seconds{job="f",instance="poller"}', values: '55 115 55 115 55 115 55 115 55 115'}
    alert_rule_test:
      - {eval_time: 4m, alertname: FenceriderNoConsumer}
      - eval_time: 7m
        alertname: FenceriderNoConsumer
        exp_alerts:
          - exp_labels: {severity: warning, job: f, instance: deaf}
            exp_annotations:
              summary: "deaf: the worker has had no RabbitMQ consumer and no job for six minutes"
              description: "Restart the worker, or set FENCERIDER_NO_CONSUMER_TIMEOUT to have it restarted automatically. Exclude workers from this alert if they only publish, or if they poll less often than every five minutes."
  - name: one worker keeps requeuing a job, and the sidecar of another one gives a job up
    interval: 1m
    input_series:
      - {series: 'fencerider_alerts_total{job="f",instance="looping",kind="job_failing"}', values: '0 0 1 1 1'}
      - {series: 'fencerider_alerts_total{job="f",instance="limited",kind="job_given_up"}', values: '0 0 1 1 1'}
    alert_rule_test:
      - {eval_time: 1m, alertname: FenceriderJobFailing}
      - {eval_time: 4m, alertname: FenceriderOtherTrouble}
      - eval_time: 4m
        alertname: FenceriderJobFailing
        exp_alerts:
          - exp_labels: {severity: warning, job: f, instance: looping}
            exp_annotations:
              summary: "looping: a job keeps being requeued, timing out or crashing its worker"
              description: "Later jobs with the same key are blocked. Find the job with `fencerider failures` or in the sidecar's log, and then fix the cause or cancel the job. See docs/runbook.md"
      - eval_time: 4m
        alertname: FenceriderJobGivenUp
        exp_alerts:
          - exp_labels: {severity: warning, job: f, instance: limited}
            exp_annotations:
              summary: "limited: a job was rejected because it exceeded max_requeues"
              description: "`fencerider failures` shows the job and its last error. Fix the cause, and then resend the job from the dead-letter queue. See docs/dead-letter-queues.md"
  - name: one storing worker requeues a superseded job, and another one shares the lock of its results
    interval: 1m
    input_series:
      - {series: 'fencerider_alerts_total{job="f",instance="looping",kind="job_superseded"}', values: '0 0 1 2 3'}
      - {series: 'fencerider_alerts_total{job="f",instance="sharing",kind="origin_shared_lock"}', values: '0 0 1 1 1'}
    alert_rule_test:
      - {eval_time: 1m, alertname: FenceriderJobSuperseded}
      - {eval_time: 4m, alertname: FenceriderOtherTrouble}
      - eval_time: 4m
        alertname: FenceriderJobSuperseded
        exp_alerts:
          - exp_labels: {severity: warning, job: f, instance: looping}
            exp_annotations:
              summary: "looping: a job keeps being retried although a newer result has superseded its write"
              description: "Retrying can't succeed, because a newer result is already stored. Change the worker to acknowledge a job whose write is refused with 403 superseded. `fencerider status` shows the queue."
      - eval_time: 4m
        alertname: FenceriderResultsUnordered
        exp_alerts:
          - exp_labels: {severity: warning, job: f, instance: sharing}
            exp_annotations:
              summary: "sharing: results can't be ordered, because the worker that stores them uses the same lock as the worker that publishes them"
              description: "In the policy, give the worker that stores the results a different actor_name from the worker that publishes them. `fencerider status` shows the queue."
  - name: a certificate comes to its end
    interval: 1m
    input_series:
      - {series: 'fencerider_certificate_days_left{job="f",instance="a",holder="couchdb"}', values: '15x10 13x120'}
      - {series: 'fencerider_certificate_days_left{job="f",instance="a",holder="api"}', values: '90x130'}
    alert_rule_test:
      - {eval_time: 30m, alertname: FenceriderCertificateEnds}
      - eval_time: 2h
        alertname: FenceriderCertificateEnds
        exp_alerts:
          - exp_labels: {severity: warning, job: f, holder: couchdb}
            exp_annotations:
              summary: "the TLS certificate of couchdb expires in 13 days"
              description: "Renew the certificate. If it is the sidecar's own certificate, run `fencerider reload` afterwards."
  - name: a lock stays blocked, and another one has short waits
    interval: 1m
    input_series:
      - {series: 'fencerider_lock_blocked_seconds{job="f",instance="a",lock_key="long",waits_for="rabbitmq_alarm"}', values: '5 65 125'}
      - {series: 'fencerider_lock_blocked_seconds{job="f",instance="a",lock_key="short",waits_for="other_sidecar"}', values: '4 4 4'}
    alert_rule_test:
      - eval_time: 2m
        alertname: FenceriderLockBlocked
        exp_alerts:
          - exp_labels: {severity: critical, job: f, lock_key: long, waits_for: rabbitmq_alarm}
            exp_annotations:
              summary: "writes under the lock long are blocked, waiting for rabbitmq_alarm"
              description: "Run `fencerider status` or `fencerider doctor` to see which key the lock belongs to. docs/runbook.md explains how to unblock it."
  - name: dead letters wait, by each endpoint of RabbitMQ
    interval: 1m
    input_series:
      - {series: 'rabbitmq_queue_messages{job="r",instance="a",vhost="/",queue="jobs.dead"}', values: '0 3 3 3'}
      - {series: 'rabbitmq_detailed_queue_messages{job="r",instance="a",vhost="/",queue="jobs.dead"}', values: '0 3 3 3'}
      - {series: 'rabbitmq_detailed_queue_messages{job="r",instance="a",vhost="shop",queue="mails.dead"}', values: '0 1 1 1'}
      - {series: 'rabbitmq_queue_messages{job="r",instance="a",vhost="/",queue="empty.dead"}', values: '0 0 0 0'}
      - {series: 'rabbitmq_queue_messages{job="r",instance="a",vhost="/",queue="undead"}', values: '9 9 9 9'}
      - {series: 'rabbitmq_queue_messages{job="r",instance="sums"}', values: '9 9 9 9'}
    alert_rule_test:
      - {eval_time: 1m, alertname: FenceriderDeadLetters}
      - eval_time: 3m
        alertname: FenceriderDeadLetters
        exp_alerts:
          - exp_labels: {severity: warning, job: r, vhost: /, queue: jobs.dead}
            exp_annotations:
              summary: "the dead-letter queue jobs.dead has 3 message(s)"
              description: "These jobs were dead-lettered and haven't been completed. List them with `fencerider dead-letters list`, fix the cause, and resend the jobs that you still need. See docs/dead-letter-queues.md"
          - exp_labels: {severity: warning, job: r, vhost: shop, queue: mails.dead}
            exp_annotations:
              summary: "the dead-letter queue mails.dead has 1 message(s)"
              description: "These jobs were dead-lettered and haven't been completed. List them with `fencerider dead-letters list`, fix the cause, and resend the jobs that you still need. See docs/dead-letter-queues.md"
  - name: each kind of trouble before the first scrape is reported, for a while
    interval: 1m
    input_series:
      - {series: 'fencerider_alerts_total{job="f",instance="a",kind="forgotten"}', values: '_ _ 1x130'}
      - {series: 'fencerider_alerts_total{job="f",instance="a",kind="healed"}', values: '_ _ 1x130'}
      - {series: 'fencerider_alerts_total{job="f",instance="a",kind="replay"}', values: '_ _ 1x130'}
      - {series: 'fencerider_alerts_total{job="f",instance="a",kind="lost_result"}', values: '_ _ 1x130'}
      - {series: 'fencerider_alerts_total{job="f",instance="a",kind="job_refused"}', values: '_ _ 1x130'}
      - {series: 'fencerider_alerts_total{job="f",instance="a",kind="job_failing"}', values: '_ _ 1x130'}
      - {series: 'fencerider_alerts_total{job="f",instance="a",kind="job_given_up"}', values: '_ _ 1x130'}
      - {series: 'fencerider_alerts_total{job="f",instance="a",kind="job_superseded"}', values: '_ _ 1x130'}
      - {series: 'fencerider_alerts_total{job="f",instance="a",kind="origin_shared_lock"}', values: '_ _ 1x130'}
      - {series: 'fencerider_alerts_total{job="f",instance="a",kind="job_hung"}', values: '_ _ 1x130'}
      - {series: 'fencerider_lease_losses_total{job="f",instance="a",reason="expired"}', values: '_ _ 1x130'}
      - {series: 'fencerider_audit_failures_total{job="f",instance="a",sink="file"}', values: '_ _ 1x130'}
      - {series: 'fencerider_reloads_total{job="f",instance="a",result="failed"}', values: '_ _ 1x130'}
    promql_expr_test:
      - expr: count(ALERTS{alertstate="firing"}) by (alertname)
        eval_time: 3m
        exp_samples:
          - {labels: '{alertname="FenceriderStoreForgot"}', value: 1}
          - {labels: '{alertname="FenceriderStoreHealed"}', value: 1}
          - {labels: '{alertname="FenceriderStoreWillForget"}', value: 1}
          - {labels: '{alertname="FenceriderResultLost"}', value: 1}
          - {labels: '{alertname="FenceriderJobRefused"}', value: 1}
          - {labels: '{alertname="FenceriderJobFailing"}', value: 1}
          - {labels: '{alertname="FenceriderJobGivenUp"}', value: 1}
          - {labels: '{alertname="FenceriderJobSuperseded"}', value: 1}
          - {labels: '{alertname="FenceriderResultsUnordered"}', value: 1}
          - {labels: '{alertname="FenceriderOtherTrouble"}', value: 1}
          - {labels: '{alertname="FenceriderLeasesLost"}', value: 1}
          - {labels: '{alertname="FenceriderAuditLost"}', value: 1}
          - {labels: '{alertname="FenceriderReloadFailed"}', value: 1}
      - expr: count(ALERTS) by (alertname)
        eval_time: 20m
        exp_samples:
          - {labels: '{alertname="FenceriderStoreWillForget"}', value: 1}
      - {expr: ALERTS, eval_time: 125m}
  - name: a healthy start, a healthy restart and missed scrapes raise nothing
    interval: 1m
    input_series:
      - {series: 'fencerider_alerts_total{job="f",instance="new",kind="job_given_up"}', values: '_x30 0x30'}
      - {series: 'fencerider_lease_losses_total{job="f",instance="new",reason="released"}', values: '_x30 5+1x30'}
      - {series: 'fencerider_reloads_total{job="f",instance="new",result="done"}', values: '_x30 1x30'}
      - {series: 'fencerider_alerts_total{job="f",instance="restarted",kind="job_given_up"}', values: '1x29 0x30'}
      - {series: 'process_start_time_seconds{job="f",instance="restarted"}', values: '0x29 1790x30'}
      - {series: 'fencerider_alerts_total{job="f",instance="missed",kind="job_given_up"}', values: '1x19 stale _x19 1x20'}
    promql_expr_test:
      - {expr: 'count_over_time(ALERTS[40m])', eval_time: 60m}
  - name: a sidecar that restarts or ends at once is reported
    interval: 1m
    input_series:
      - {series: 'fencerider_alerts_total{job="f",instance="restarted",kind="job_given_up"}', values: '1x60'}
      - {series: 'process_start_time_seconds{job="f",instance="restarted"}', values: '0x29 1790x30'}
      - {series: 'fencerider_alerts_total{job="f",instance="ended",kind="job_given_up"}', values: '_x30 1 stale'}
    promql_expr_test:
      - expr: count(ALERTS{alertname="FenceriderJobGivenUp"}) by (instance)
        eval_time: 40m
        exp_samples:
          - {labels: '{instance="restarted"}', value: 1}
          - {labels: '{instance="ended"}', value: 1}
  - name: a new label of an old sidecar repeats no alert
    interval: 1m
    input_series:
      - {series: 'fencerider_alerts_total{job="f",instance="a",rev="1",kind="forgotten"}', values: '0x5 1x100 stale'}
      - {series: 'process_start_time_seconds{job="f",instance="a",rev="1"}', values: '0x106 stale'}
      - {series: 'fencerider_alerts_total{job="f",instance="a",rev="2",kind="forgotten"}', values: '_x107 1x30'}
      - {series: 'process_start_time_seconds{job="f",instance="a",rev="2"}', values: '_x107 0x30'}
    promql_expr_test:
      - {expr: ALERTS, eval_time: 112m}
  - name: a restart with a new label reports its early count
    interval: 1m
    input_series:
      - {series: 'fencerider_alerts_total{job="f",instance="a",rev="1",kind="forgotten"}', values: '0x106 stale'}
      - {series: 'process_start_time_seconds{job="f",instance="a",rev="1"}', values: '0x106 stale'}
      - {series: 'fencerider_alerts_total{job="f",instance="a",rev="2",kind="forgotten"}', values: '_x107 1x30'}
      - {series: 'process_start_time_seconds{job="f",instance="a",rev="2"}', values: '_x107 6400x30'}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS)
        eval_time: 112m
        exp_samples:
          - {labels: '{alertname="FenceriderStoreForgot"}', value: 1}
  - name: a restart with a new label repeats no alert of the old process
    interval: 1m
    input_series:
      - {series: 'fencerider_alerts_total{job="f",instance="a",rev="1",kind="forgotten"}', values: '0x10 1x95 stale'}
      - {series: 'process_start_time_seconds{job="f",instance="a",rev="1"}', values: '0x106 stale'}
      - {series: 'fencerider_alerts_total{job="f",instance="a",rev="2",kind="forgotten"}', values: '_x107 0x30'}
      - {series: 'process_start_time_seconds{job="f",instance="a",rev="2"}', values: '_x107 6400x30'}
    promql_expr_test:
      - {expr: ALERTS, eval_time: 112m}
