"""Raft consensus among the voters, based on pysyncobj with this project's own transport, log and snapshots.

`voter.Voter` implements one voter and does no I/O itself: its clock, random source, connections and storage are
injected. `event_loop.ConsensusThread` runs the voter in a dedicated thread. The rest of the process accesses the voter
through `voter_replica.RaftReplica`.
"""
