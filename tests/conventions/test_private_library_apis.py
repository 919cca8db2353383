"""Private library APIs that this project uses. pyproject.toml bounds the versions of these libraries.

The private APIs of pysyncobj are checked in tests/ringrift_cluster/raft/test_pysyncobj_adapter.py.
"""

from __future__ import annotations

import inspect
import re
from asyncio import sslproto
from importlib.util import find_spec

import cmaes
import httpcore
import pytest
from uvicorn.protocols.http import flow_control, httptools_impl

CONNECTION = httptools_impl.HttpToolsProtocol
ANSWER = httptools_impl.RequestResponseCycle


@pytest.mark.parametrize(
    ("kind", "names"),
    [
        (CONNECTION, "cycle expect_100_continue flow headers loop parser pipeline scope transport url"),
        (ANSWER, "disconnected keep_alive message_event more_body response_complete response_started scope"),
        (flow_control.FlowControl, "read_paused write_paused"),
        (cmaes.CatCMAwM, "_iqhist_values _rng _v_raw"),
    ],
)
def test_library_objects_have_the_attributes_that_we_use(kind: type, names: str) -> None:
    assert set(names.split()) <= set(re.findall(r"\w+", inspect.getsource(kind)))


def test_methods_of_a_library_are_still_called() -> None:
    assert "self.timeout_keep_alive_handler" in inspect.getsource(CONNECTION.on_response_complete)
    reads = [one for one in vars(httpcore.AsyncHTTP11Connection).values() if callable(one)]
    assert any("READ_NUM_BYTES" in one.__code__.co_names for one in reads)
    assert "bytearray(self.max_size)" in inspect.getsource(sslproto.SSLProtocol)
    assert find_spec("httpx._main") is not None
