"""Decides where pending work items run: queue order, fair share, node and GPU selection, and preemption.

`placement.place_work` is the entry point. Controllers decide which work exists; the scheduler only places it.
"""
