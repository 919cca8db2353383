"""The machine inventory, the operator's credentials, draining, and the installation of a release on a machine."""
