"""Requests a resource that may not exist."""

from __future__ import annotations

from collections.abc import Callable

from ringrift_cluster.client import NotFound


def fetch_if_exists[T](fetch: Callable[[], T]) -> T | None:
    """Return the response to a request, or None if the cluster does not have the resource."""
    try:
        return fetch()
    except NotFound:
        return None
