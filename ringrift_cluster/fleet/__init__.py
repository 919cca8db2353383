"""Manages the machines of a cluster over SSH: inventory, installation and rolling updates.

Decisions are made by pure functions. The `ssh` module sends the `on_machine` program to a machine and runs it there.
"""
