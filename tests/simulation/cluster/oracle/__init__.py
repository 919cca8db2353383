"""The assertions. They compare the cluster's decisions with the real disks, bill and training."""
