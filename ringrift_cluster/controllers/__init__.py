"""The control loops that run on the leader. Each controller is a pure function from the cluster state to commands.

A controller reads the current state instead of events, so a missed event, a retry or a failover does not change its
decision. The `manager` module runs the controllers and proposes their commands.
"""
