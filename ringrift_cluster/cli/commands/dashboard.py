"""The `dashboard` command, which prints the dashboard's address and opens it in a graphical browser."""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
from collections.abc import Iterator, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Annotated
from urllib.parse import urlsplit

from msgspec import Struct

from ringrift_cluster.cli.core.context import CliContext
from ringrift_cluster.cli.core.parameters import Option
from ringrift_cluster.cli.render.output import print_text
from ringrift_cluster.client import Unauthorized
from ringrift_cluster.client.defaults import TOKEN_VARIABLES
from ringrift_cluster.connections.local_token import LOCAL_TOKEN_FILE, find_local_authorization

#: Browsers that would take over the terminal. The dashboard needs JavaScript, which they lack.
TEXT_BROWSERS = frozenset({"browsh", "carbonyl", "elinks", "links", "links2", "lynx", "w3m", "www-browser"})
LOOPBACK_HOSTS = ("127.0.0.1", "localhost", "::1")
#: How long the launcher may take to report a failure. A launcher that becomes the browser never exits.
LAUNCH_WAIT_S = 2.0


class DashboardAddress(Struct, frozen=True):
    url: str
    needs_token: bool


def open_dashboard(
    call: CliContext,
    browser: Annotated[
        bool | None, Option(help="Open a browser. Default: only if the output is a terminal.", show_default=False)
    ] = None,
) -> None:
    """Print the address of the dashboard, and open it in a browser.

    The browser is the program in the variable BROWSER, or the default browser of the desktop. The address never
    contains a token.
    """
    address = _locate_dashboard(call)
    call.emit(address, lambda _: [address.url])
    if not call.as_json:
        for note in _describe_requirements(call, address):
            print_text(note, err=True)
    if not (sys.stdout.isatty() and not call.as_json if browser is None else browser):
        return
    launcher = find_browser_launcher(os.environ, sys.platform)
    if launcher is None or not _launch_browser(launcher, address.url):
        print_text(_explain_missing_browser(address.url), err=True)


def _locate_dashboard(call: CliContext) -> DashboardAddress:
    """Return the address of a node that responds. The page itself needs no token, so a refusal is a response too."""
    needs_token = call.token is not None or call.token_file_path is not None
    try:
        call.client.raft_state()
    except Unauthorized:
        needs_token = True
    parts = urlsplit(call.client.session.current_url)
    _, _, host = parts.netloc.rpartition("@")
    needs_token = needs_token or bool(find_local_authorization(parts.hostname or ""))
    return DashboardAddress(parts._replace(netloc=host, query="", fragment="").geturl(), needs_token)


def _describe_requirements(call: CliContext, address: DashboardAddress) -> Iterator[str]:
    if address.url.startswith("https://"):
        yield (
            "If the browser does not trust the cluster's certificate, import the file that "
            "`ringrift-node cluster certs browser` writes as a certificate authority."
        )
    if address.needs_token:
        token_file: Path | str | None = call.token_file_path
        if token_file is None and not call.token and find_local_authorization(urlsplit(address.url).hostname or ""):
            token_file = LOCAL_TOKEN_FILE
        source = f"the token in {token_file}" if token_file else "an API token"
        yield f"The dashboard asks for a token. Paste {source}."


def find_browser_launcher(environment: Mapping[str, str], platform: str) -> str | None:
    """Return the path of a program that opens a URL in a graphical browser, or None if there is none."""
    candidates = [name for name in environment.get("BROWSER", "").split(os.pathsep) if name]
    if platform == "darwin" and "SSH_CONNECTION" not in environment:
        candidates.append("open")
    if "WSL_DISTRO_NAME" in environment:
        candidates.append("wslview")
    # Without a display, xdg-open falls back to text browsers.
    if environment.get("DISPLAY") or environment.get("WAYLAND_DISPLAY"):
        candidates.append("xdg-open")
    for name in candidates:
        path = shutil.which(name, path=environment.get("PATH"))
        if path and not TEXT_BROWSERS & {Path(path).name, Path(path).resolve().name}:
            return path
    return None


def _launch_browser(launcher: str, url: str) -> bool:
    """Start the launcher without access to the terminal or the API token. Return False if it fails at once."""
    environment = {name: value for name, value in os.environ.items() if name not in TOKEN_VARIABLES}
    try:
        process = subprocess.Popen(
            [launcher, url],
            stdin=subprocess.DEVNULL,
            stdout=subprocess.DEVNULL,
            stderr=subprocess.DEVNULL,
            env=environment,
            start_new_session=True,
        )
    except OSError:
        return False
    with suppress(subprocess.TimeoutExpired):
        process.wait(LAUNCH_WAIT_S)
    return not process.returncode


def _explain_missing_browser(url: str) -> str:
    parts = urlsplit(url)
    if "SSH_CONNECTION" not in os.environ or parts.hostname not in LOOPBACK_HOSTS or parts.port is None:
        return "No graphical browser could be started. Open the address in a browser."
    return (
        "To open the address on your own machine, forward the port: "
        f"`ssh -L {parts.port}:{parts.netloc} {os.uname().nodename}`."
    )
