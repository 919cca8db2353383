"""A PyTorch plugin that makes a rendezvous server listen only on the address under which it was created.

PyTorch's `TCPStore` has no authentication, and listens on all interfaces even for `--master-addr 127.0.0.1`. No option
or variable changes that, but the store accepts a socket that is already bound.

A job's layer or its PYTHONPATH provides this directory, and PyTorch 2.5 or later calls the entry point in the
`.egg-info` directory during `import torch`. That directory cannot be a `.dist-info`, which installers would mistake for
the metadata of the wheel. This file runs in the job's interpreter, so it must work with Python 3.8.
"""

from __future__ import annotations

import errno
import socket
from typing import Any


def bind_stores_to_their_address() -> None:
    import torch.distributed

    if not torch.distributed.is_available():
        return
    store_class: Any = torch.distributed.TCPStore  # type: ignore[attr-defined]
    create_store = store_class.__init__

    def create_bound_store(
        self: Any,
        host_name: str,
        port: int,
        world_size: Any = None,
        is_master: bool = False,
        *more: Any,
        **options: Any,
    ) -> None:
        # The fourth of the remaining arguments is `master_listen_fd`.
        if is_master and len(more) < 4 and options.get("master_listen_fd") is None:
            family = socket.AF_INET6 if ":" in host_name else socket.AF_INET
            try:
                listener = socket.create_server((host_name, port), family=family, backlog=socket.SOMAXCONN)
            except OSError as error:
                # If the port is taken, PyTorch reuses the server that this process has there, or reports the error.
                if error.errno != errno.EADDRINUSE:
                    raise RuntimeError(f"cannot listen on {host_name}:{port} for the rendezvous: {error}") from error
            else:
                port = listener.getsockname()[1]
                options["master_listen_fd"] = listener.detach()
        create_store(self, host_name, port, world_size, is_master, *more, **options)

    store_class.__init__ = create_bound_store
