"""Nodes on a virtual machine with its own kernel, systemd and Docker engine: `make test-machine`."""
