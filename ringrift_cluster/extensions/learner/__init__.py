"""Creates, checks and exports the configs and models of the built-in learner, which is `executors.workloads`."""
