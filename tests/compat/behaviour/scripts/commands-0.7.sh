# The commands that are new in the manual of 0.7.0. No job runs.
disable_controllers population promotion validation watch training replacement
ringrift-node cluster feature-level 7
ringrift-node nodes drain v1 --stop-jobs --monitor
ringrift-node nodes undrain v1
ringrift-node settings change retention pipeline_items=20000
ringrift-node settings change artifacts copies.games=2
ringrift-node settings change controller/promotion enabled=true
ringrift-node settings change controller/promotion enabled=false
sed -i '/^.training.$/a stdio = "files"' connect-four/ringrift.toml && ringrift-node projects add connect-four --no-try
ringrift-node configs set connect-four replace_jobs=false
ringrift-node configs set connect-four replace_jobs=true
ringrift-node settings show template/connect-four-training --json | query 'value["value"]["stdio"]'  # output
echo 2 > model.json && ringrift-node models add connect-four model.json && ringrift-node models promote connect-four g1 --reason first
mkdir download && cd download && ringrift-node models get connect-four > /dev/null && cat ./*  # output
seq -f '{"game": %g}' 30 | compress_zstd > old.jsonl.zst && ringrift-node games add connect-four old.jsonl.zst
ringrift-node events --kinds trained --since 20s -o wide
ringrift-node jobs list --node v1 --status running --json
train_and_interrupt connect-four --pause-after 8h
cd connect-four && train_and_interrupt . --pause-after none
# A copy of a project does not take over the original's config.
cp -r connect-four copy && ringrift-node projects add copy --no-try  # fails
ringrift-node train copy  # fails
ringrift-node projects add copy --config second --no-try
mv connect-four moved && train_and_interrupt moved --project connect-four
train_and_interrupt 'hex(board_size=5)' --config hex5
train_and_interrupt hex5 --pause-after-generations 10
ringrift-node configs set hex5 selfplay.simulations=16
ringrift-node configs set hex5 selfplay.simulations=auto
ringrift-node configs set hex5 max_simulations=128 batch_size=256
ringrift-node cluster backup - --with-files | compress_zstd > cluster.backup.zst
ringrift-node cluster restore cluster.backup.zst --data-dir restored --cluster "a=${V1_URL#http://}"
