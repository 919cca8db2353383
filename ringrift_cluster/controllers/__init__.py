"""The control loops of the leader. Each controller is a pure function from the state to commands.

A controller reads the current state and not events, so a missed event, a retry or a failover does not change its
decision. `manager` runs the controllers and proposes their commands.
"""
