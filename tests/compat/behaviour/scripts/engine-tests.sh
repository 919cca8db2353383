# Tests between the commits and the options of an engine.
# cluster: cpu_slots=2
git config --global user.name operator && git config --global user.email operator@example.com
cd chess && git init --quiet --initial-branch master && git add . && git commit --quiet -m "Add the engine"
cd chess && git switch --quiet --create patch && echo 2 > strength && git commit --quiet --all -m "Play better"
cd chess && ringrift-node tests start chess git:patch git:master --sprt 0,200 --id patch-1
ringrift-node tests wait patch-1
ringrift-node tests show patch-1
ringrift-node tests games patch-1 --out patch-1.pgn > /dev/null && sort -u patch-1.pgn  # output
cd chess && ringrift-node tests start chess git:patch git:master --sprt 0,50 --normalized --id patch-2 --wait --timeout 8h
cd chess && ringrift-node tests start chess git:patch git:master -p tc=60+0.6 --id slow
ringrift-node games get chess --test slow --out slow.pgn > /dev/null && sort -u slow.pgn  # output
cd chess && ringrift-node tests start chess git:master git:patch --sprt -50,0 --id shallow --wait  # fails
ringrift-node tests start chess "current,Skill Level=10,Hash=64" current --sprt -50.75,0.25
ringrift-node tournament start chess current,nodes=1000 current,nodes=2000
ringrift-node tests list --json
