"""Finds this machine's address on its gang network."""

from __future__ import annotations

import socket

import psutil


def find_interface_address(interface: str) -> str:
    """Return the first IPv4 address of a network interface, or an empty string if it has none or does not exist."""
    addresses = psutil.net_if_addrs().get(interface, ())
    return next((address.address for address in addresses if address.family == socket.AF_INET), "")
