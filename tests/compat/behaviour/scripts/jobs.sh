# Templates, items, commands and their results.
# cluster: cpu_slots=2
ringrift-node settings set template/sample '{
  "argv": ["bash", "-c", "seq {games} > {out}/games.txt"], "defaults": {"games": "5"},
  "outputs": [{"glob": "*.txt", "kind": "games", "count": "lines", "unit": "games"}]}'
ringrift-node projects try sample
ringrift-node projects try sample --node v1
ringrift-node work add selfplay --template sample --param games=50 --id sample-1
ringrift-node work show sample-1
ringrift-node work add export --template sample --input games-0=sample-1:games --id export-1
echo '[{"work_id": "file-1", "work_type": "selfplay", "template": "sample"}]' > items.json
ringrift-node work add --file @items.json
ringrift-node settings change template/sample stop_target=main
ringrift-node work get sample-1 --out results > /dev/null && wc -l results/*  # output
ringrift-node work get file-1 games.txt --out -  # output
ringrift-node settings set template/hello '{
  "argv": ["bash", "-c", "seq {games} > {out}/games.txt; echo played {games} games"], "defaults": {"games": "5"},
  "outputs": [{"glob": "*.txt", "kind": "games", "count": "lines", "unit": "games"}]}'
ringrift-node work add selfplay --template hello --param games=50 --id hello-1
python submit_item.py hello-2
ringrift-node logs hello-1  # output
ringrift-node logs hello-2 -f  # output
ringrift-node work list
ringrift-node work list --json
ringrift-node jobs
ringrift-node jobs show hello-1 --json
ringrift-node jobs show nothing  # fails
ringrift-node jobs rerun hello-1
run_program environment '"env": {"GREETING": "hello"}'
ringrift-node logs environment  # output
ringrift-node run -- echo hello  # output
ringrift-node run --node v1 -- echo hello again  # output
ringrift-node run --env LIMIT=3 -- sh -c 'seq 9 | head -n $LIMIT'  # output
ringrift-node run --timeout 2h -- sh -c 'exit 9'  # fails
ringrift-node settings set template/broken '{"argv": ["false"]}'
ringrift-node projects try broken  # fails
add_single_attempt broken-1 broken
ringrift-node jobs list --status failed
ringrift-node why broken-1
ringrift-node jobs dismiss broken-1
ringrift-node jobs dismiss --all
ringrift-node settings set template/probe '{"argv": ["echo", "{steps}", "loss", "{rate}"], "summary": "loss (?P<loss>[0-9.e+-]+)"}'
ringrift-node search start --id rates --template probe --measure loss --space rate=1e-5..1e-2,log,start=1e-3 \
  --space steps=100..900,integer --generations 1 --population-size 4 --confirmations 0
ringrift-node search show rates
ringrift-node search apply rates template/probe
ringrift-node artifacts manifest
ringrift-node artifacts status --json
ringrift-node artifacts orphans
ringrift-node artifacts purge --dry-run
ringrift-node cluster backup cluster.backup --with-files
ringrift-node cluster backup - --with-files | gzip > cluster.backup.gz
ringrift-node cluster restore cluster.backup --data-dir restored --cluster "a=${V1_URL#http://}"
ringrift-node cluster raft verify --data-dir restored
ringrift-node state dump --data-dir restored --table settings --json | query 'sorted(value["tables"]["settings"])'  # output
ringrift-node nodes shutdown --stop-jobs && retry is_stopped "$V1_URL"  # offline
