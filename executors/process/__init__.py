"""The shim that supervises a job's process, and functions that control shims.

Every module except `shim_client` is uploaded to SSH hosts, and so uses only the Python 3.8 standard library.
"""
