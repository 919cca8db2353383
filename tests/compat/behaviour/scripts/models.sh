# Models, games and matches.
# cluster: cpu_slots=2
disable_controllers population promotion validation watch rating audits training
# In a cluster that is not paused, the command would wait for a first job of the disabled controllers.
ringrift-node pause && ringrift-node projects add ~/connect-four --no-try && ringrift-node resume
echo 2 > pretrained.json && ringrift-node models add connect-four pretrained.json
ringrift-node models promote connect-four g1 --reason first
echo 3 > pretrained.json && ringrift-node models add connect-four pretrained.json
echo 4 > pretrained.json && ringrift-node models add connect-four pretrained.json
ringrift-node models --config connect-four
ringrift-node models show connect-four g3 --json
ringrift-node models promote connect-four g2 --reason "better endgame"
ringrift-node models get connect-four --out best.json > /dev/null && cat best.json  # output
ringrift-node models rollback connect-four
ringrift-node models pin g3
ringrift-node models unpin g3
seq -f '{"game": %g}' 30 > old.jsonl && ringrift-node games add connect-four old.jsonl
ringrift-node games list connect-four --json
ringrift-node games get connect-four --out games/ > /dev/null && cat games/* | wc -l  # output
ringrift-node games get connect-four --newest 1000 --out recent.jsonl > /dev/null && wc -l recent.jsonl  # output
ringrift-node games remove connect-four old.jsonl --yes
ringrift-node work add selfplay --config connect-four --id play-1 --param games=64 --param seed=1
ringrift-node run --project connect-four --timeout 2h -- cat train.sh  # output
ringrift-node tests start g3 g1
ringrift-node tests start connect-four g1 g3 --priority 60 --id weaker
ringrift-node tests wait connect-four/weaker  # fails
ringrift-node tests start connect-four g3 random --fixed --games 200
ringrift-node tests show weaker --json
ringrift-node tests list --config connect-four
ringrift-node tournament start connect-four g3 g2 g1 --format single-elimination
ringrift-node tournament show
ringrift-node elo connect-four
ringrift-node elo --json
ringrift-node matches list --config connect-four --player g3
ringrift-node matches nodes
ringrift-node losses connect-four  # fails
ringrift-node tests start connect-four --gating --mode thorough
