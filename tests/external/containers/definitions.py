"""Reads the shipped Kubernetes manifests and the commands of their guide."""

from __future__ import annotations

import re
import textwrap
from pathlib import Path
from typing import Any

import yaml

ROOT = Path(__file__).resolve().parents[3]
DEPLOY = ROOT / "deploy"


def kubernetes_object(kind: str) -> dict[str, Any]:
    """Return the only object of this kind in the manifests."""
    paths = (DEPLOY / "kubernetes").glob("*.yaml")
    (match,) = (item for path in paths for item in yaml.safe_load_all(path.read_text()) if item["kind"] == kind)
    return match


def guide_commands(keyword: str) -> str:
    """Return the only shell block of the Kubernetes guide that contains `keyword`."""
    guide = (ROOT / "docs" / "operations" / "kubernetes.md").read_text(encoding="utf-8")
    (block,) = (block for block in re.findall(r"^ *```sh\n(.*?)^ *```", guide, re.M | re.S) if keyword in block)
    return textwrap.dedent(block)
