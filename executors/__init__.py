"""Job execution (locally or on SSH hosts), artifact storage, and the built-in workloads."""

#: Shows that this file has not been replaced by another distribution with a package of the same name.
DISTRIBUTION = "ringrift-cluster"
