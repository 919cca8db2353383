"""Cluster-wide state: the clock, pausing, voters, the feature level and tokens."""
