"""Drivers that run jobs on the local machine or on an agentless SSH host."""
