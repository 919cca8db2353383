# Nodes, voters and tokens.
# cluster: voters=3 followers=1 tokens=1
ringrift-node nodes
ringrift-node nodes list --json
ringrift-node why f1
ringrift-node cluster channels
ringrift-node cluster voters list --json
ringrift-node cluster tokens add alice --scope admin --out alice.token
ringrift-node cluster tokens add bob --scope submit --out bob.token --token-file alice.token
ringrift-node cluster tokens add prometheus --scope read --out ringrift-token
ringrift-node cluster tokens add gpus --scope join --uses 20 --expires-s 86400 --out gpus.join
ringrift-node cluster tokens add backup --scope node --node backup --out backup.token
ringrift-node cluster tokens add node:gpu-1 --scope node --node gpu-1 --out node-token
ringrift-node cluster tokens list
ringrift-node status --token-file ringrift-token
ringrift-node pause --token-file ringrift-token  # fails
ringrift-node work add convert --id convert-1 --token-file bob.token
ringrift-node cluster backup cluster.backup --with-files --api "$V2_URL" --token-file backup.token
ringrift-node cluster tokens revoke alice --reason "left the team"
ringrift-node events --key alice
ringrift-node nodes gpus list
ringrift-node nodes drain f1 --monitor
ringrift-node nodes undrain f1
ringrift-node nodes drain f1 --reason "bad memory"
ringrift-node nodes shutdown f1 --stop-jobs && retry is_stopped "$F1_URL"
ringrift-node nodes retire f1
ringrift-node cluster leader --transfer
ringrift-node nodes restart v3
