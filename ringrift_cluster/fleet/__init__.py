"""Manages the machines of a cluster over SSH: inventory, credentials, installation and rolling updates.

`workflows` has the steps of the `fleet` commands, which reach the machines through `runner`. The `ssh` module sends the
`on_machine` program to a machine and runs it there.
"""
