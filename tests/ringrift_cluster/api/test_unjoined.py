"""A node without a replica responds with the reason why it is waiting."""

from __future__ import annotations

import asyncio
import logging
import socket

import pytest

from ringrift_cluster.api.unjoined import serve_errors_while_node_starts


def test_node_restart_during_a_request_logs_no_error(caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.DEBUG, "asyncio")

    async def ends_while_asked() -> None:
        with socket.create_server(("127.0.0.1", 0)) as listener:
            listener.setblocking(False)
            async with serve_errors_while_node_starts(listener, None, "v1", lambda: "the disk is full"):
                reader, writer = await asyncio.open_connection(*listener.getsockname())
                writer.write(b"GET /status HTTP/1.1\r\nhost: localhost\r\n\r\n")
                assert b"the disk is full" in await reader.read()
                writer.close()
                _, slow = await asyncio.open_connection(*listener.getsockname())
                slow.write(b"GET /status")
                await slow.drain()
                await asyncio.sleep(0)
            slow.close()

    asyncio.run(ends_while_asked())
    assert not [record for record in caplog.records if record.levelno >= logging.ERROR], caplog.text
