"""The properties of the values that commands and rows share."""

from __future__ import annotations

import pytest

from statemachine.types import Gpu


@pytest.mark.parametrize(("fault", "code"), [("", ""), ("lost: Xid 79: off the bus", "lost"), ("grant: lost", "grant")])
def test_the_code_of_a_gpu_fault_ignores_its_message(fault: str, code: str) -> None:
    assert Gpu("GPU-1", "RTX 4090", 2**30, fault=fault).fault_code == code
