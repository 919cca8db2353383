# Alerts for a ringrift cluster. Every expression uses metrics that any node serves at /metrics.
#
# A series ends when its node does, and a node that was away serves an old state until it has caught up. So what is said of
# the whole cluster is read from the nodes that `ringrift:current` names, and no rule needs a series that its own reason ends.
groups:
  - name: ringrift
    rules:
      - record: ringrift:current
        expr: ringrift_replica_ready == 1 and ringrift_raft_leader_contact_age_seconds < 60

      # The cluster
      - alert: RingriftNoLeader
        expr: (sum(ringrift_is_leader) or vector(0)) == 0
        for: 30s
        labels: {severity: page}
        annotations:
          summary: No voter leads, or none can be scraped; nothing new is accepted, running jobs go on until their leases end.
      - alert: RingriftNotScraped
        expr: up{job=~"ringrift.*"} == 0
        for: 5m
        labels: {severity: warn}
        annotations:
          summary: "{{ $labels.instance }} does not answer Prometheus: it is down, its disk hangs, its certificate or the token ended."
      - alert: RingriftVoterSilent
        expr: max(ringrift_raft_voters and on (job, instance) ringrift:current) - max(ringrift_raft_voters_heard and on (job, instance) ringrift:current) > 0
        for: 5m
        labels: {severity: warn}
        annotations:
          summary: A voter is not heard, so the next loss may be one too many; `ringrift-node voters list` says which.
      - alert: RingriftPeerLost
        expr: max(ringrift_cluster_peers_total and on (job, instance) ringrift:current) - max(ringrift_cluster_peers_alive and on (job, instance) ringrift:current) > 0
        for: 5m
        labels: {severity: warn}
        annotations:
          summary: A node is silent; its work goes back to the queue as its leases end.

      # Work
      - alert: RingriftWorkStalled
        expr: max(ringrift_work_queue_pending and on (job, instance) ringrift:current) > 0 and max(ringrift_work_queue_running and on (job, instance) ringrift:current) == 0
        for: 10m
        labels: {severity: page}
        annotations:
          summary: Items wait and nothing runs; ask `ringrift-node work show ID` of a pending item for the reason.
      - alert: RingriftKindOfWorkStalled
        expr: max by (work_type) (ringrift_work_stalled_seconds and on (job, instance) ringrift:current) > 0
        for: 5m
        labels: {severity: page}
        annotations:
          summary: Items of {{ $labels.work_type }} wait and none runs; `ringrift-node status` says why.
      - alert: RingriftDeadLetters
        expr: max(ringrift_work_queue_items{status="failed"} and on (job, instance) ringrift:current) - min_over_time(max(ringrift_work_queue_items{status="failed"} and on (job, instance) ringrift:current)[1h:1m]) > 0
        labels: {severity: warn}
        annotations:
          summary: Items failed for good within the last hour; `ringrift-node work list --status failed` says why.
      - alert: RingriftRestarts
        expr: increase(ringrift_agent_restarted_total[1h]) > 20
        labels: {severity: warn}
        annotations:
          summary: A node starts programs again and again that fail on it; `ringrift-node jobs --ended` says of what.

      # Learning
      - alert: RingriftWorseThanGuessing
        expr: >
          max by (config) (ringrift_training_loss{loss="validation_value"} and on (job, instance) ringrift:current)
          > max by (config) (ringrift_training_loss{loss="constant_value"} and on (job, instance) ringrift:current)
        for: 1h
        labels: {severity: warn}
        annotations:
          summary: Models of {{ $labels.config }} predict new games worse than a constant guess; they learn by heart and need more games.
      - alert: RingriftNotLearning
        expr: max(ringrift_configs_not_learning and on (job, instance) ringrift:current) > 0
        for: 30m
        labels: {severity: warn}
        annotations:
          summary: A config makes no progress; `alarms` in `ringrift-node status` names it and the reasons.

      # Machines
      - alert: RingriftNodeRefusesWork
        expr: max(ringrift_cluster_peers_refusing_work and on (job, instance) ringrift:current) > 0
        for: 5m
        labels: {severity: warn}
        annotations:
          summary: A node is there and takes no work, for a low disk say; `alarms` in `ringrift-node status` names it and the reason.
      - alert: RingriftDiskFills
        expr: ringrift_machine_disk_free_bytes < 1.5 * ringrift_machine_disk_floor_bytes
        for: 5m
        labels: {severity: warn}
        annotations:
          summary: The disk of {{ $labels.instance }} has {{ $value | humanize1024 }}B free and is near the floor at which the node takes no more work.
      - alert: RingriftMemoryShort
        expr: ringrift_machine_memory_available_bytes / ringrift_machine_memory_bytes < 0.05
        for: 5m
        labels: {severity: warn}
        annotations:
          summary: "{{ $labels.instance }} has {{ $value | humanizePercentage }} of its memory left; the kernel ends a program when none is."
      - alert: RingriftGpuHot
        expr: max by (job, instance, gpu) (ringrift_gpu_temperature_celsius) >= 85 or max by (job, instance, gpu) (ringrift_gpu_slowed) == 1
        for: 5m
        labels: {severity: warn}
        annotations:
          summary: GPU {{ $labels.gpu }} of {{ $labels.instance }} is hot or slows its clocks down; the next step is its shutdown temperature.
      - alert: RingriftGpuFault
        expr: min by (instance, gpu) (ringrift_gpu_healthy) == 0
        for: 10m
        labels: {severity: warn}
        annotations:
          summary: GPU {{ $labels.gpu }} of {{ $labels.instance }} has a fault and gets no work; `ringrift-node gpus list` says which.
      - alert: RingriftGpuIdle
        expr: max(ringrift_cluster_gpus_idle and on (job, instance) ringrift:current) > 0
        for: 1m
        labels: {severity: warn}
        annotations:
          summary: A job holds a GPU and does not use it; `alarms` in `ringrift-node status` names the GPU and the job.
      - alert: RingriftCertificateEnds
        # A node whose certificate has ended cannot be scraped, so the last value of a day counts.
        expr: min by (instance) (last_over_time(ringrift_tls_certificate_left_seconds[1d])) < 1209600
        labels: {severity: warn}
        annotations:
          summary: The certificate of {{ $labels.instance }} ends within two weeks; `ringrift-node certs renew NODE` makes another.
      - alert: RingriftSlowDisk
        expr: rate(ringrift_raft_fsync_seconds_total[5m]) / rate(ringrift_raft_fsyncs_total[5m]) > 0.1
        for: 5m
        labels: {severity: warn}
        annotations:
          summary: A voter's disk takes over 100 ms to make an entry durable.
