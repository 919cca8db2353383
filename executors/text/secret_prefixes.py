"""The prefixes of the cluster's own credentials, by which they are recognized in files."""

TOKEN_PREFIX = "rrt_"  # noqa: S105 - not a secret
JOIN_PREFIX = "rr1_"
VOTER_JOIN_PREFIX = "rrv1_"
