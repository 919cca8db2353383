# Alert rules for a ringrift cluster. The expressions use the metrics that each node serves at /metrics.
#
# A node that was offline reports stale cluster state until it catches up, so cluster-wide rules read only from the
# up-to-date nodes selected by `ringrift:current`. A node's time series disappear when the node stops, so no rule
# depends on a series that would disappear during the failure that the rule detects.
groups:
  - name: ringrift
    rules:
      - record: ringrift:current
        expr: ringrift_replica_ready == 1 and ringrift_raft_leader_contact_age_seconds < 60
# Cluster health
      # The cluster
      - alert: RingriftNoLeader
        expr: (sum(ringrift_is_leader) or vector(0)) == 0
        for: 30s
        labels: {severity: page}
        annotations:
          summary: The cluster has no leader, or Prometheus cannot scrape any voter. New requests are not accepted; most running jobs continue.
      - alert: RingriftNotScraped
        expr: up{job=~"ringrift.*"} == 0
        for: 5m
        labels: {severity: warn}
        annotations:
          summary: Prometheus cannot scrape {{ $labels.instance }}. Check whether the node is down, its disk is unresponsive, or its certificate or the scrape token has expired.
      - alert: RingriftVoterSilent
        expr: max(ringrift_raft_voters and on (job, instance) ringrift:current) - max(ringrift_raft_voters_heard and on (job, instance) ringrift:current) > 0
        for: 5m
        labels: {severity: warn}
        annotations:
          summary: A voter is unreachable, so another failure may cause a loss of quorum. Run `ringrift-node cluster voters list` to identify the voter.
      - alert: RingriftPeerLost
        expr: max(ringrift_cluster_peers_total and on (job, instance) ringrift:current) - max(ringrift_cluster_peers_alive and on (job, instance) ringrift:current) - (max(ringrift_cluster_peers_departed and on (job, instance) ringrift:current) or vector(0)) > 0
        for: 5m
        labels: {severity: warn}
        annotations:
          summary: A node is unreachable. Its work moves to other nodes, at the latest when its leases expire.

      # Work queue
      - alert: RingriftWorkStalled
        expr: max(ringrift_work_queue_pending and on (job, instance) ringrift:current) > 0 and max(ringrift_work_queue_running and on (job, instance) ringrift:current) == 0
        for: 10m
        labels: {severity: page}
        annotations:
          summary: Work items are pending but none are running. Run `ringrift-node work show ID` on a pending item to see the reason.
      - alert: RingriftKindOfWorkStalled
        expr: max by (work_type) (ringrift_work_stalled_seconds and on (job, instance) ringrift:current) > 0
        for: 5m
        labels: {severity: page}
        annotations:
          summary: Work items of type {{ $labels.work_type }} are pending but none are running. Run `ringrift-node status` to see the reason.
      - alert: RingriftDeadLetters
        expr: max(ringrift_work_queue_items{status="failed"} and on (job, instance) ringrift:current) - min_over_time(max(ringrift_work_queue_items{status="failed"} and on (job, instance) ringrift:current)[1h:1m]) > 0 unless max(ringrift_work_failures_open and on (job, instance) ringrift:current) == 0
        labels: {severity: warn}
        annotations:
          summary: Work items failed permanently within the last hour. Run `ringrift-node work list --status failed` to see the errors.
      - alert: RingriftRestarts
        expr: increase(ringrift_agent_restarted_total[1h]) > 20
        labels: {severity: warn}
        annotations:
          summary: A node is repeatedly restarting job processes that fail. Run `ringrift-node jobs --ended` to see the errors.

      # Training
      - alert: RingriftConfigStalled
        expr: max(ringrift_configs_stalled and on (job, instance) ringrift:current) > 0
        for: 1m
        labels: {severity: page}
        annotations:
          summary: A config makes no progress. Run `ringrift-node status` to see the obstacle.
      - alert: RingriftWorseThanGuessing
        expr: >
          max by (config) (ringrift_training_loss{loss="validation_value"} and on (job, instance) ringrift:current)
          > max by (config) (ringrift_training_loss{loss="constant_value"} and on (job, instance) ringrift:current)
        for: 1h
        labels: {severity: warn}
        annotations:
          summary: Models for config {{ $labels.config }} predict the outcomes of unseen games worse than a constant prediction does. The models are overfitting and need more training games.
      - alert: RingriftNotLearning
        expr: max(ringrift_configs_not_learning and on (job, instance) ringrift:current) > 0
        for: 30m
        labels: {severity: warn}
        annotations:
          summary: Training is making no progress for a config. See `alarms` in `ringrift-node status` for the config and the reasons.

      # Machines
      - alert: RingriftNodeRefusesWork
        expr: max(ringrift_cluster_peers_refusing_work and on (job, instance) ringrift:current) > 0
        for: 5m
        labels: {severity: warn}
        annotations:
          summary: A node is reachable but is not accepting jobs, for example because of low disk space. See `alarms` in `ringrift-node status` for the node and the reason.
      - alert: RingriftDiskFills
        expr: ringrift_machine_disk_free_bytes < 1.5 * ringrift_machine_disk_floor_bytes
        for: 5m
        labels: {severity: warn}
        annotations:
          summary: The disk of {{ $labels.instance }} has {{ $value | humanize1024 }}B free, which is close to the threshold at which the node stops accepting jobs.
      - alert: RingriftMemoryShort
        expr: ringrift_machine_memory_available_bytes / ringrift_machine_memory_bytes < 0.05
        for: 5m
        labels: {severity: warn}
        annotations:
          summary: "{{ $labels.instance }} has only {{ $value | humanizePercentage }} of its memory available. If memory runs out, the kernel will kill a process."
      - alert: RingriftGpuHot
        expr: max by (job, instance, gpu) (ringrift_gpu_temperature_celsius) >= 85 or max by (job, instance, gpu) (ringrift_gpu_slowed) == 1
        for: 5m
        labels: {severity: warn}
        annotations:
          summary: GPU {{ $labels.gpu }} on {{ $labels.instance }} is overheating or throttling. The GPU will shut down if it reaches its shutdown temperature.
      - alert: RingriftGpuFault
        expr: min by (instance, gpu) (ringrift_gpu_healthy) == 0
        for: 10m
        labels: {severity: warn}
        annotations:
          summary: GPU {{ $labels.gpu }} on {{ $labels.instance }} has a fault and is excluded from scheduling. Run `ringrift-node nodes gpus list` to see the fault.
      - alert: RingriftGpuIdle
        expr: max(ringrift_cluster_gpus_idle and on (job, instance) ringrift:current) > 0
        for: 1m
        labels: {severity: warn}
        annotations:
          summary: A GPU is allocated to a job but is idle. See `alarms` in `ringrift-node status` for the GPU and the job.
      - alert: RingriftCertificateEnds
        # A node with an expired certificate cannot be scraped, so use the last value from the past 24 hours.
        expr: min by (instance) (last_over_time(ringrift_tls_certificate_left_seconds[1d])) < 1209600
        labels: {severity: warn}
        annotations:
          summary: The TLS certificate of {{ $labels.instance }} expires within 14 days. Run `ringrift-node cluster certs renew NODE` to renew it.
      - alert: RingriftSlowDisk
        expr: rate(ringrift_raft_fsync_seconds_total[5m]) / rate(ringrift_raft_fsyncs_total[5m]) > 0.1
        for: 5m
        labels: {severity: warn}
        annotations:
          summary: Syncing the Raft log to disk (fsync) takes more than 100 ms on average on a voter.
