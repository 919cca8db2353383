# Branches and tests as they are stored. No job runs.
disable_controllers population promotion validation watch training
ringrift-node projects add ~/connect-four --no-try
echo 2 > model.json && ringrift-node models add connect-four model.json && ringrift-node models promote connect-four g1 --reason first
ringrift-node branch start connect-four epochs6 epochs=6 --gpu-hours 40 --runs 3
ringrift-node branch show connect-four epochs6
ringrift-node branch list connect-four --json
ringrift-node branch stop connect-four epochs6
ringrift-node branch start connect-four epochs9 epochs=9 --gpu-hours 40
ringrift-node branch promote connect-four epochs9 --reason "learns faster"
ringrift-node branch rollback connect-four epochs9
ringrift-node branch population connect-four --size 4 --vary epochs=1..16,log --gpu-hours 40
ringrift-node tests start connect-four champion random --id cancelled
ringrift-node tests wait cancelled --timeout 1s  # fails
ringrift-node tests cancel cancelled
ringrift-node tests wait cancelled  # fails
ringrift-node matches void --node v1 --since 2d --reason "bad memory"
