# The configs of the built-in learner. No job runs.
ringrift-node configs create hex7 --openspiel 'hex(board_size=7)'
ringrift-node configs create othello --openspiel othello
ringrift-node configs show hex7
ringrift-node elo hex7
ringrift-node configs get hex7 learning_rate
ringrift-node configs set hex7 learning_rate=0.001
ringrift-node configs get hex7 learning_rate  # output
ringrift-node settings change config/hex7 'training.params_by_games={"0": {"learning_rate": "0.004"}, "100000": {"learning_rate": "0.001"}}'
ringrift-node configs set hex7 growth=off
ringrift-node configs set hex7 selfplay.batch=2048
ringrift-node configs set hex7 training.ram_bytes=60GiB
ringrift-node configs set hex7 training.gpus=4 training.nodes=2
ringrift-node configs set hex7 training.batch_size=256 training.vram_bytes=5GiB
ringrift-node pause hex7
ringrift-node configs delete othello --stop --yes
