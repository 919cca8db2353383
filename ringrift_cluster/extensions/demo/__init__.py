"""`ringrift-node demo`: runs a complete cluster on the local machine, for demonstration and development."""

from __future__ import annotations

from ringrift_cluster.extensions.demo.session import DemoOptions, run_demo

__all__ = ["DemoOptions", "run_demo"]
