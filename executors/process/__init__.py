"""The shim that supervises a job's process, and functions that control shims.

`shim`, `control` and `tree_commit` are uploaded to SSH hosts, so they use only the Python 3.8 standard library.
"""
