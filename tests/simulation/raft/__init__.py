"""Runs the voter code with a virtual clock, network and disk. A seed determines each run.

python -m tests.simulation.raft --seeds 100 --first-seed 1 --jobs 2

python -m tests.simulation.raft --seed 17 --trace
"""
