# Job programs that work with 0.5.0, but not with 0.6.0.
# cluster: cpu_slots=1
run_program copy-log '"outputs": [{"glob": "*.txt", "kind": "games", "count": "lines", "unit": "games"}]'
run_program tee-log
ringrift-node logs tee-log | grep -c .  # output
run_program sync-stdout
run_program tell-stdout
run_program reopen-stdout
run_program exit-early
disable_controllers population promotion validation watch training rating
# In a cluster that is not paused, the command would wait for a first job of the disabled controllers.
ringrift-node pause && ringrift-node projects add connect-four --no-try && ringrift-node resume
ringrift-node settings set template/trainer '{"argv": ["sh", "-c", "echo \"$0\" | tee {out}/model", "{line}"],
  "outputs": [{"glob": "model", "kind": "model"}]}'
ringrift-node work add training --config connect-four --template trainer --id losses-1 \
  --param 'line=step 10 loss 0.5 policy 0.3 value 0.2'
ringrift-node work add training --config connect-four --template trainer --id losses-2 \
  --param 'line=Epoch 3 | loss=1.2 | policy=0.9 | value=0.3'
ringrift-node work add training --config connect-four --template trainer --id losses-3 \
  --param 'line=Epoch 1: Train Loss: 0.7, Policy: 0.5, Value: 0.2'
ringrift-node work add training --config connect-four --template trainer --id losses-4 \
  --param 'line=step 100, policy=4.5 mse=0.2 reg=0.1 total=5.4 (900 pos/s)'
ringrift-node losses connect-four --csv | cut -d , -f 1,3,4,6  # output
ringrift-node losses connect-four --tensorboard runs
# A batch of commands does not keep training waiting until its end.
ringrift-node settings set template/ordered '{"argv": ["sh", "-c", "echo training | tee {out}/model >> '"$HOME"'/order"],
  "outputs": [{"glob": "model", "kind": "model"}]}'
ringrift-node pause && for id in batch-1 batch-2 batch-3; do
    ringrift-node run --detach --id $id -- sh -c "echo command >> $HOME/order"
  done && ringrift-node work add training --config connect-four --template ordered --priority 100 --id urgent &&
  ringrift-node resume
tail -n 1 order  # output
