# Cluster settings, monitoring, and the commands that need no cluster.
ringrift-node --version
ringrift-node --help
ringrift-node models --help
ringrift-node status
ringrift-node status --json
ringrift-node status --api "$V1_URL"
ringrift-node state dump > ~/state.json
ringrift-node state dump --table work
ringrift-node settings list --json
ringrift-node settings show timing
ringrift-node settings show timing --json
ringrift-node settings set controller/promotion '{"enabled": false}'
ringrift-node settings set controller/hung '{"enabled": false}'
ringrift-node settings remove controller/hung
ringrift-node settings change timing timeout_ms.training=8h
ringrift-node settings change timing timeout_ms.training=28800000
ringrift-node settings change timing timeout_ms.evaluation=4h
ringrift-node settings change timing gpu_idle_ms=1h
ringrift-node settings change timing checkpoint_ms=60000
ringrift-node settings change timing checkpoint=1  # fails
ringrift-node settings show nothing  # fails
ringrift-node settings change limits tolerated_gpu_bytes=2GiB
ringrift-node settings change artifacts copies.games=2
ringrift-node settings set schedule '{"shares": {"selfplay": 50, "training": 30, "evaluation": 20}}'
ringrift-node settings change billing currency=EUR
ringrift-node settings change machine/v1 price_per_hour=0.384
ringrift-node settings set autoscaling '{"enabled": false, "dry_run": true, "budget_cents": 500, "provider": ["false"]}'
ringrift-node settings change autoscaling dry_run=false
ringrift-node settings change autoscaling budget_cents=500 day_budget_cents=5000 month_budget_cents=100000
ringrift-node settings change autoscaling fill_budget=true budget_cents=500 day_budget_cents=5200 failed_checks=0
ringrift-node settings change autoscaling fill_budget=true day_budget_cents=0
ringrift-node fleet scaling
ringrift-node fleet list
ringrift-node cluster cost --json
ringrift-node cluster examples providers/skypilot.py > skypilot.py && test -s skypilot.py
ringrift-node cluster examples node.example.toml
ringrift-node cluster examples prometheus/rules.yml > ringrift-rules.yml && test -s ringrift-rules.yml
ringrift-node cluster examples grafana/cluster.json | query 'bool(value["panels"])'  # output
ringrift-node cluster examples grafana/nodes.json | query 'bool(value["panels"])'  # output
ringrift-node projects schema | query 'type(value)'  # output
ringrift-node cluster history
ringrift-node cluster feature-level
ringrift-node events -i --since 12h
ringrift-node events --kinds OperatorActed
ringrift-node cluster certs init --dir certs
ringrift-node cluster certs issue a --voter --host 127.0.0.1 --dir certs
ringrift-node cluster certs issue gpu-1 --host 127.0.0.1 --dir certs
ringrift-node cluster certs revoke gpu-1 --reason key-compromise --dir certs
find certs -maxdepth 1 -type f | LC_ALL=C sort  # output
ringrift-node pause --reason maintenance
ringrift-node resume
