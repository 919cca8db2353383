# The commands that are new in the manual of 0.6.0. No job runs.
disable_controllers population promotion validation watch training
ringrift-node projects add ~/connect-four --no-gpus --no-try
cd connect-four && ringrift-node projects show
ringrift-node configs set connect-four games_between=5000
ringrift-node configs get connect-four games_between  # output
ringrift-node configs set connect-four games_between=auto
ringrift-node configs set connect-four pacing=lockstep
ringrift-node settings change config/connect-four 'training.fixed_sizes=[]' selfplay.played_by=champion
ringrift-node settings list --json | query '"lockstep" in str(value)'  # output
ringrift-node settings show config/connect-four --json | query 'value["value"]["training"]["pacing"]'  # output
ringrift-node configs set connect-four pacing=independent
ringrift-node settings change config/connect-four selfplay.stock=3
ringrift-node settings list --json | query '[row["value"]["training"]["pacing"] for row in value["settings"] if "config/" in row["name"]]'  # output
ringrift-node pause connect-four --after 8h
ringrift-node configs set connect-four pause_after=none
ringrift-node settings change timing timeout_ms.training=30M
ringrift-node cluster feature-level 6
ringrift-node cluster examples templates/train.json
ringrift-node events --since 12h
echo 2 > model.json && ringrift-node models add connect-four model.json && ringrift-node models promote connect-four g1 --reason first
ringrift-node models list --json | query '[(model["generation"], model["status"]) for model in value["models"]]'  # output
ringrift-node artifacts show "$(sha256sum model.json | cut -c 1-12)"
ringrift-node artifacts list --kind training-state
ringrift-node tests start connect-four g1 random --priority 200
ringrift-node branch start connect-four epochs1 epochs=1 --gpu-hours 10
ringrift-node branch list connect-four
ringrift-node search start --id manual --space rate=1e-5..1e-2
ringrift-node configs create go9 --openspiel 'go(board_size=9,komi=7.0)'
mkdir collection && echo '(;GM[1]SZ[9]KM[7.0]RE[B+R];B[ee];W[cc];B[gg])' > collection/game.sgf
ringrift-node games add go9 collection/
ringrift-node games get go9 --newest 100 --out games.sgf > /dev/null && grep -o ';[BW]\[..\]' games.sgf  # output
ringrift-node configs create hex9 --openspiel 'hex(board_size=9)' --channels 64 --blocks 6 --simulations 32 pause_after=8h
ringrift-node configs create othello --openspiel othello --simulations 16
ringrift-node configs get othello steps_per_thousand_games  # output
ringrift-node configs set othello steps_per_thousand_games=2400 window_games=5000
ringrift-node configs set othello simulations=0  # fails
set -m; python -m ringrift_cluster train tic_tac_toe > train.log 2>&1 &
  retry grep -q Ctrl-C train.log; kill -INT $! && wait $!
