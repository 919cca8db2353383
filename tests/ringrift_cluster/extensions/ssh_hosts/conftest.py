"""The tests of SSH hosts use the SSH servers and the GPU driver of the executors' tests."""

from tests.executors.conftest import driver, library, server

__all__ = ["driver", "library", "server"]
