"""The assertions. They compare the cluster's decisions with the real disks, bill and training.

A restore forgets the decisions since its backup, such as checkpoints, promotions, pauses and collapses. The rules
accept their loss.
"""
