# Projects, their configs, and queued items. No job runs.
ringrift-node projects add ~/connect-four --no-try
ringrift-node projects versions connect-four --json
echo '# A change.' >> connect-four/train.sh && cd connect-four && ringrift-node projects update --no-try
cd connect-four && ringrift-node projects use previous
ringrift-node configs show connect-four
ringrift-node configs list --json
ringrift-node templates list --json
ringrift-node configs schedule
ringrift-node configs schedule --nodes-for training --config connect-four
ringrift-node configs set connect-four epochs=5 training.timeout_ms=8h
ringrift-node configs get connect-four epochs  # output
ringrift-node configs set connect-four learning_rate=0.0001
ringrift-node configs set connect-four weight=30
ringrift-node configs set connect-four training.needs.labels=fast
ringrift-node configs set connect-four selfplay.needs.peers=gpu-1,gpu-2
ringrift-node configs set connect-four selfplay.stage.needs.cpu_slots=4 selfplay.stage.needs.ram_bytes=7GiB
ringrift-node configs set connect-four training.ram_bytes=14GiB
ringrift-node configs set connect-four training.window_games=30000
ringrift-node configs set connect-four window_games=20000 window_growth_percent=40
ringrift-node configs get connect-four window_games  # output
ringrift-node configs set connect-four training.gpus=2
ringrift-node configs set connect-four weight=heavy  # fails
ringrift-node configs show nothing  # fails
ringrift-node settings set template/my-selfplay '{"argv": ["echo", "{games}"], "outputs": [{"glob": "*", "kind": "games"}]}'
ringrift-node configs set connect-four selfplay.template=my-selfplay
sed -i 's/cap_games = 1000/cap_games = 1200/' connect-four/ringrift.toml && ringrift-node projects update connect-four --no-try
ringrift-node projects add ~/connect-four --reset --no-try
ringrift-node templates delete my-selfplay --yes
python set_sizes.py
ringrift-node configs get connect-four games_per_job --json | query 'value["value"]'  # output
ringrift-node pause connect-four --reason "the GPUs are needed elsewhere"
ringrift-node resume connect-four
ringrift-node pause connect-four --after 8h
ringrift-node pause connect-four --after-generations 10
# A cost limit needs a priced node with slots, or autoscaling.
ringrift-node settings set autoscaling '{"enabled": true, "dry_run": true, "provider": ["false"]}'
ringrift-node pause connect-four --after-cost 25
ringrift-node resume connect-four --pause-after 4h
ringrift-node configs copy connect-four connect-four-b epochs=10
echo 5 > model.json && seq 10 > games.jsonl
ringrift-node work add training --config connect-four --id big-1 --needs nodes=2,gpus=4 --input games-0=games.jsonl --input init=model.json
ringrift-node work show big-1 --json
ringrift-node why big-1
ringrift-node work cancel big-1
ringrift-node events --type training --config connect-four --last 0
ringrift-node pause connect-four-b
ringrift-node configs delete connect-four-b --dry-run
ringrift-node configs delete connect-four-b --yes
ringrift-node configs delete connect-four --stop --yes
ringrift-node projects delete connect-four --yes
