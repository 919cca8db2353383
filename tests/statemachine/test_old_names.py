"""Aliases for the module names of released versions."""

from importlib import import_module

import pytest

from ringrift_cluster.protocol.work import NewWork
from statemachine import old_names, types


@pytest.mark.parametrize(
    ("module", "kind"),
    [("statemachine.values", types.Needs), ("ringrift_cluster.api.types.work", NewWork)],
)
def test_an_old_module_has_the_types_of_today(module: str, kind: type) -> None:
    assert getattr(import_module(module), kind.__name__) is kind


@pytest.mark.parametrize("name", ["Nothing", "__path__of_nothing__"])
def test_an_unknown_name_of_an_old_module_is_an_error(name: str) -> None:
    with pytest.raises(AttributeError, match=f"'statemachine.values' has no attribute '{name}'"):
        old_names.build_legacy_module_getattr("statemachine.values")(name)


@pytest.mark.parametrize("name", ["statemachine.nothing", "ringrift_cluster.api.nothing"])
def test_a_module_that_never_was_is_an_error(name: str) -> None:
    with pytest.raises(ModuleNotFoundError, match=name):
        import_module(name)


def test_a_moved_module_is_the_same_object_under_its_old_name() -> None:
    assert import_module("executors.workloads.boards") is import_module("executors.workloads.games.boards")


def test_a_copy_of_the_released_slurm_provider_finds_its_imports() -> None:
    assert callable(import_module("ringrift_cluster.autoscaler.sbatch_options").derive_requested_resources)
    assert callable(import_module("ringrift_cluster.autoscaler.slurm_reasons").classify_pending_job)
