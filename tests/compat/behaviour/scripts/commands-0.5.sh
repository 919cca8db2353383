# Commands that 0.5.0 accepts, and that 0.6.0 refuses or answers differently. No job runs.
ringrift-node projects add connect-four --no-try
ringrift-node configs set connect-four "stock=$(ringrift-node configs get connect-four stock)"
python set_sizes.py
ringrift-node configs get connect-four stock  # output
ringrift-node configs get connect-four games_per_job  # output
ringrift-node configs create hex --openspiel 'hex(board_size=4)'
ringrift-node work add selfplay --config hex --param games=auto --id automatic
# A cost limit needs a priced node with slots, or autoscaling.
ringrift-node settings set autoscaling '{"enabled": true, "dry_run": true, "provider": ["false"]}'
ringrift-node pause hex --after 8h --after-generations 10 --after-cost 25
ringrift-node pause hex --after 0
ringrift-node pause hex --after-generations 0
ringrift-node pause hex --after-cost 0
ringrift-node configs set hex temperature=0.5
ringrift-node configs set hex selfplay.engine=policy-only considered=8
ringrift-node tests start hex random heuristic -p simulations=4
ringrift-node configs create other --openspiel 'hex(board_size=4)' --channels 16 channels=8
ringrift-node configs get other initial.params.channels  # output
ringrift-node configs create warm --openspiel 'hex(board_size=4)' temperature=0.5
ringrift-node configs get warm gate.temperature  # output
ringrift-node cluster feature-level 5
