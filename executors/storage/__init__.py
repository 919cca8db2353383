"""A node's artifact store, and file transfers between nodes and buckets."""

from typing import TYPE_CHECKING

from statemachine import old_names

if not TYPE_CHECKING:
    __getattr__ = old_names.names_of(__name__)
