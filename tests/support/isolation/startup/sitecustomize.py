"""Installs the port guard in every Python process that has this directory on PYTHONPATH."""

from port_guard import install_port_guard

install_port_guard()
