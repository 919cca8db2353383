"""Replication to followers: non-voting nodes that copy the committed Raft log over HTTP from a voter or a follower.

    voter or follower                                  follower
    ReplicationApp  GET /feed/snapshot  -- file -->    FollowerReplica loads its initial state from the snapshot,
                    GET /feed/entries   -- stream -->  applies each entry and verifies the resulting state digest,
    the REST API    POST /propose       <- commands -  and waits until its own proposals are applied locally

The follower opens all of these connections, so it can run behind NAT. It receives requests through the reverse tunnel
(see `relay`).
"""
