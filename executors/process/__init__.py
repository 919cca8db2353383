"""The shim that supervises a job's process, and process control.

`shim`, `control` and `tree_commit` are sent to SSH hosts, so they use only the standard library of Python 3.8.
"""
