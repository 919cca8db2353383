# promtool test rules rules_test.yml
rule_files: [rules.yml]
evaluation_interval: 1m
# Each test lists the alerts that are expected to fire. In `values`, `stale` ends a series and `_` is a missing sample.
tests:
  - name: no alert fires for a healthy cluster with three voters and a leader
    interval: 1m
    input_series:
      - {series: 'up{job="ringrift", instance="a"}', values: 1x30}
      - {series: 'ringrift_is_leader{job="ringrift", instance="a"}', values: 1x30}
      - {series: 'ringrift_is_leader{job="ringrift", instance="b"}', values: 0x30}
      - {series: 'ringrift_replica_ready{job="ringrift", instance="a"}', values: 1x30}
      - {series: 'ringrift_raft_leader_contact_age_seconds{job="ringrift", instance="a"}', values: 0x30}
      - {series: 'ringrift_raft_voters{job="ringrift", instance="a"}', values: 3x30}
      - {series: 'ringrift_raft_voters_heard{job="ringrift", instance="a"}', values: 3x30}
      - {series: 'ringrift_cluster_peers_total{job="ringrift", instance="a"}', values: 4x30}
      - {series: 'ringrift_cluster_peers_alive{job="ringrift", instance="a"}', values: 4x30}
      - {series: 'ringrift_work_queue_items{job="ringrift", instance="a", status="failed"}', values: 7x30}
      - {series: 'ringrift_machine_disk_free_bytes{job="ringrift", instance="a"}', values: 500x30}
      - {series: 'ringrift_machine_disk_floor_bytes{job="ringrift", instance="a"}', values: 20x30}
    promql_expr_test:
      - {expr: 'ALERTS{alertstate="firing"}', eval_time: 25m, exp_samples: []}

  - name: all voters are down and their time series disappear
    interval: 1m
    input_series:
      - {series: 'up{job="ringrift", instance="a"}', values: '1x4 0x20'}
      - {series: 'ringrift_is_leader{job="ringrift", instance="a"}', values: '1x4 stale'}
      - {series: 'ringrift_is_leader{job="ringrift", instance="b"}', values: '0x4 stale'}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples:
          - {labels: '{alertname="RingriftNoLeader"}', value: 1}
          - {labels: '{alertname="RingriftNotScraped"}', value: 1}

  - name: a config makes no progress
    interval: 1m
    input_series:
      - {series: 'ringrift_is_leader{job="ringrift", instance="a"}', values: 1x10}
      - {series: 'ringrift_replica_ready{job="ringrift", instance="a"}', values: 1x10}
      - {series: 'ringrift_raft_leader_contact_age_seconds{job="ringrift", instance="a"}', values: 0x10}
      - {series: 'ringrift_configs_stalled{job="ringrift", instance="a"}', values: '0x4 1x5'}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 8m
        exp_samples: [{labels: '{alertname="RingriftConfigStalled"}', value: 1}]

  - name: voters are running but there is no leader
    interval: 1m
    input_series:
      - {series: 'ringrift_is_leader{job="ringrift", instance="a"}', values: '1x4 0x20'}
      - {series: 'ringrift_is_leader{job="ringrift", instance="b"}', values: 0x25}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples: [{labels: '{alertname="RingriftNoLeader"}', value: 1}]

  - name: old failed items do not trigger an alert when a voter catches up after a day offline
    interval: 1m
    input_series:
      - {series: 'ringrift_is_leader{job="ringrift", instance="a"}', values: 1x200}
      - {series: 'ringrift_replica_ready{job="ringrift", instance="a"}', values: 1x200}
      - {series: 'ringrift_raft_leader_contact_age_seconds{job="ringrift", instance="a"}', values: 0x200}
      - {series: 'ringrift_work_queue_items{job="ringrift", instance="a", status="failed"}', values: '7x150 8x49'}
      - {series: 'ringrift_replica_ready{job="ringrift", instance="b"}', values: '_x100 0x2 1x97'}
      - {series: 'ringrift_raft_leader_contact_age_seconds{job="ringrift", instance="b"}', values: '_x100 0x99'}
      - {series: 'ringrift_work_queue_items{job="ringrift", instance="b", status="failed"}', values: '_x100 2x2 7x97'}
    promql_expr_test:
      - {expr: 'ALERTS{alertname="RingriftDeadLetters"}', eval_time: 110m, exp_samples: []}
      # Another work item fails permanently, which triggers the alert for one hour.
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 160m
        exp_samples: [{labels: '{alertname="RingriftDeadLetters"}', value: 1}]

  - name: a failed command or a cleared failure does not trigger an alert
    interval: 1m
    input_series:
      - {series: 'ringrift_is_leader{job="ringrift", instance="a"}', values: 1x20}
      - {series: 'ringrift_replica_ready{job="ringrift", instance="a"}', values: 1x20}
      - {series: 'ringrift_raft_leader_contact_age_seconds{job="ringrift", instance="a"}', values: 0x20}
      - {series: 'ringrift_work_queue_items{job="ringrift", instance="a", status="failed"}', values: '0x5 1x5 2x8'}
      - {series: 'ringrift_work_failures_open{job="ringrift", instance="a"}', values: '0x11 1x8'}
    promql_expr_test:
      - {expr: 'ALERTS{alertname="RingriftDeadLetters"}', eval_time: 10m, exp_samples: []}
      - expr: count by (alertname) (ALERTS{alertname="RingriftDeadLetters"})
        eval_time: 15m
        exp_samples: [{labels: '{alertname="RingriftDeadLetters"}', value: 1}]

  - name: no alert fires when the last permanent failure is more than an hour old
    interval: 1m
    input_series:
      - {series: 'ringrift_is_leader{job="ringrift", instance="a"}', values: 1x200}
      - {series: 'ringrift_replica_ready{job="ringrift", instance="a"}', values: 1x200}
      - {series: 'ringrift_raft_leader_contact_age_seconds{job="ringrift", instance="a"}', values: 0x200}
      - {series: 'ringrift_work_queue_items{job="ringrift", instance="a", status="failed"}', values: '7x50 8x149'}
    promql_expr_test:
      - {expr: 'ALERTS{alertstate="firing"}', eval_time: 130m, exp_samples: []}

  - name: metrics from a node without leader contact neither suppress nor trigger alerts
    interval: 1m
    input_series:
      - {series: 'ringrift_is_leader{job="ringrift", instance="a"}', values: 1x40}
      - {series: 'ringrift_replica_ready{job="ringrift", instance="a"}', values: 1x40}
      - {series: 'ringrift_raft_leader_contact_age_seconds{job="ringrift", instance="a"}', values: 0x40}
      - {series: 'ringrift_work_queue_pending{job="ringrift", instance="a"}', values: 5x40}
      - {series: 'ringrift_work_queue_running{job="ringrift", instance="a"}', values: 0x40}
      - {series: 'ringrift_replica_ready{job="ringrift", instance="cut-off"}', values: 1x40}
      - {series: 'ringrift_raft_leader_contact_age_seconds{job="ringrift", instance="cut-off"}', values: 300+60x40}
      - {series: 'ringrift_work_queue_running{job="ringrift", instance="cut-off"}', values: 3x40}
      - {series: 'ringrift_cluster_peers_total{job="ringrift", instance="cut-off"}', values: 9x40}
      - {series: 'ringrift_cluster_peers_alive{job="ringrift", instance="cut-off"}', values: 2x40}
      - {series: 'ringrift_work_stalled_seconds{job="ringrift", instance="cut-off", work_type="training"}', values: 900x40}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 30m
        exp_samples: [{labels: '{alertname="RingriftWorkStalled"}', value: 1}]

  - name: a voter and a node are unreachable, and another node is not accepting jobs
    interval: 1m
    input_series:
      - {series: 'ringrift_is_leader{job="ringrift", instance="a"}', values: 1x40}
      - {series: 'ringrift_replica_ready{job="ringrift", instance="a"}', values: 1x40}
      - {series: 'ringrift_raft_leader_contact_age_seconds{job="ringrift", instance="a"}', values: 0x40}
      - {series: 'ringrift_raft_voters{job="ringrift", instance="a"}', values: 3x40}
      - {series: 'ringrift_raft_voters_heard{job="ringrift", instance="a"}', values: 2x40}
      - {series: 'ringrift_cluster_peers_total{job="ringrift", instance="a"}', values: 5x40}
      - {series: 'ringrift_cluster_peers_alive{job="ringrift", instance="a"}', values: 4x40}
      - {series: 'ringrift_cluster_peers_refusing_work{job="ringrift", instance="a"}', values: 1x40}
      - {series: 'ringrift_work_stalled_seconds{job="ringrift", instance="a", work_type="training"}', values: 900x40}
      - {series: 'ringrift_cluster_gpus_idle{job="ringrift", instance="a"}', values: 1x40}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples:
          - {labels: '{alertname="RingriftGpuIdle"}', value: 1}
          - {labels: '{alertname="RingriftVoterSilent"}', value: 1}
          - {labels: '{alertname="RingriftPeerLost"}', value: 1}
          - {labels: '{alertname="RingriftNodeRefusesWork"}', value: 1}
          - {labels: '{alertname="RingriftKindOfWorkStalled"}', value: 1}

  - name: a machine is close to its resource limits
    interval: 1m
    input_series:
      - {series: 'ringrift_is_leader{job="ringrift", instance="a"}', values: 1x40}
      - {series: 'ringrift_machine_disk_free_bytes{job="ringrift", instance="a"}', values: 25000000000x40}
      - {series: 'ringrift_machine_disk_floor_bytes{job="ringrift", instance="a"}', values: 20000000000x40}
      - {series: 'ringrift_machine_memory_available_bytes{job="ringrift", instance="a"}', values: 3x40}
      - {series: 'ringrift_machine_memory_bytes{job="ringrift", instance="a"}', values: 100x40}
      - {series: 'ringrift_gpu_temperature_celsius{job="ringrift", instance="a", gpu="GPU-0"}', values: 88x40}
      - {series: 'ringrift_gpu_temperature_celsius{job="ringrift", instance="a", gpu="GPU-1"}', values: 60x40}
      - {series: 'ringrift_gpu_slowed{job="ringrift", instance="a", gpu="GPU-1"}', values: 0x40}
      - {series: 'ringrift_gpu_healthy{job="ringrift", instance="a", gpu="GPU-1"}', values: 0x40}
      - {series: 'ringrift_raft_fsync_seconds_total{job="ringrift", instance="a"}', values: 0+12x40}
      - {series: 'ringrift_raft_fsyncs_total{job="ringrift", instance="a"}', values: 0+60x40}
      - {series: 'ringrift_agent_restarted_total{job="ringrift", instance="a"}', values: 0+1x40}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 35m
        exp_samples:
          - {labels: '{alertname="RingriftDiskFills"}', value: 1}
          - {labels: '{alertname="RingriftMemoryShort"}', value: 1}
          - {labels: '{alertname="RingriftGpuHot"}', value: 1}
          - {labels: '{alertname="RingriftGpuFault"}', value: 1}
          - {labels: '{alertname="RingriftSlowDisk"}', value: 1}
          - {labels: '{alertname="RingriftRestarts"}', value: 1}

  - name: the certificate alert keeps firing after the certificate expires and its time series disappears
    interval: 1m
    input_series:
      - {series: 'ringrift_is_leader{job="ringrift", instance="b"}', values: 1x90}
      - {series: 'ringrift_tls_certificate_left_seconds{job="ringrift", instance="a"}', values: '1200-60x20 stale'}
      - {series: 'ringrift_tls_certificate_left_seconds{job="ringrift", instance="b"}', values: '9000000x90'}
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 80m
        exp_samples:
          - {labels: 'ALERTS{alertname="RingriftCertificateEnds", alertstate="firing", instance="a", severity="warn"}', value: 1}

  - name: only the game config whose models are worse than a constant prediction triggers the overfitting alert
    interval: 1m
    input_series:
      - {series: 'ringrift_is_leader{job="ringrift", instance="a"}', values: 1x90}
      - {series: 'ringrift_replica_ready{job="ringrift", instance="a"}', values: 1x90}
      - {series: 'ringrift_raft_leader_contact_age_seconds{job="ringrift", instance="a"}', values: 0x90}
      - {series: 'ringrift_training_loss{job="ringrift", instance="a", config="hex8_2p", loss="validation_value"}', values: 0.72x90}
      - {series: 'ringrift_training_loss{job="ringrift", instance="a", config="hex8_2p", loss="constant_value"}', values: 0.69x90}
      - {series: 'ringrift_training_loss{job="ringrift", instance="a", config="hex8_3p", loss="validation_value"}', values: 0.9x90}
      - {series: 'ringrift_training_loss{job="ringrift", instance="a", config="hex8_3p", loss="constant_value"}', values: 1.1x90}
      - {series: 'ringrift_configs_not_learning{job="ringrift", instance="a"}', values: 1x90}
    promql_expr_test:
      - expr: count by (alertname, config) (ALERTS{alertstate="firing"})
        eval_time: 80m
        exp_samples:
          - {labels: '{alertname="RingriftWorseThanGuessing", config="hex8_2p"}', value: 1}
          - {labels: '{alertname="RingriftNotLearning"}', value: 1}
