"""Logs in to machines and verifies their host keys. `ssh_fleet` and `ssh_hosts` share this library."""
