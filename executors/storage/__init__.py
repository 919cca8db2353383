"""A node's artifact store, and file transfers between nodes and buckets."""

from typing import TYPE_CHECKING

from statemachine import old_names

if not TYPE_CHECKING:
    __getattr__ = old_names.build_legacy_module_getattr(__name__)
