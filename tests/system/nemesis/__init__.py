"""Fault injection on real node processes in network namespaces, with a checker for the client history.

python -m tests.system.nemesis [SCENARIO ...] [--seconds 15] [--seed 1]    (root; `make test-nemesis`)
"""
