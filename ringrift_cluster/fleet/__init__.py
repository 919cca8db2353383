"""Manages the machines of a cluster over SSH: inventory, installation and rolling updates.

Decisions are pure functions. `on_machine` is the program that `ssh` sends to a machine and runs there.
"""
