"""Routes that serve the dashboard, a static web page at `/` that uses the REST API like any other client.

The static files contain no cluster data, so they require no token. The dashboard sends a token with its API requests.
"""

from __future__ import annotations

import gzip
import hashlib
import re
from dataclasses import dataclass
from functools import cache
from pathlib import Path

from fastapi import APIRouter, Response
from starlette.responses import RedirectResponse
from starlette.types import Send

import ringrift_cluster
from ringrift_cluster.api.call import RequestContext
from ringrift_cluster.api.dashboard_bundle import bundle_modules
from ringrift_cluster.api.dependencies import READ
from ringrift_cluster.api.router import Router
from ringrift_cluster.api.routing import ApiRoute
from ringrift_cluster.protocol.problems import Problem
from ringrift_cluster.protocol.status import Banner
from statemachine.errors import Code

FILES = Path(ringrift_cluster.__file__).parent / "dashboard"
PAGE = "index.html"
#: The page loads all scripts as the bundle, except the one that reports a failure to load the bundle.
BUNDLE, CLASSIC_SCRIPT = "bundle.js", "load_error.js"
MEDIA_TYPES = {
    ".css": "text/css; charset=utf-8",
    ".html": "text/html; charset=utf-8",
    ".js": "text/javascript; charset=utf-8",
    ".svg": "image/svg+xml",
}
#: Content Security Policy: allow scripts, styles and requests only from this node, and block inline scripts.
CONTENT_SECURITY_POLICY = (
    "default-src 'none'; script-src 'self'; style-src 'self'; connect-src 'self'; img-src 'self'; "
    "base-uri 'none'; form-action 'none'; frame-ancestors 'none'"
)
HEADERS = {
    "content-security-policy": CONTENT_SECURITY_POLICY,
    "x-content-type-options": "nosniff",
    "referrer-policy": "no-referrer",
    # Browsers revalidate on every load, so they see a new release immediately but do not download unchanged files.
    "cache-control": "no-cache",
    "vary": "accept, accept-encoding",
}


@dataclass(frozen=True, slots=True)
class StaticFile:
    media_type: str
    plain: bytes
    packed: bytes
    etag: str


@cache
def load_static_files() -> dict[str, StaticFile]:
    """Return the dashboard's static files by name. The files are read from disk only once."""
    texts = {path.name: path.read_text(encoding="utf-8") for path in FILES.iterdir() if path.suffix in MEDIA_TYPES}
    modules = {name: text for name, text in texts.items() if name.endswith(".js") and name != CLASSIC_SCRIPT}
    static_files = {}
    for name, text in (texts | {BUNDLE: bundle_modules(modules)}).items():
        plain = text.encode()
        compressed = gzip.compress(plain, mtime=0)
        # The ETag is weak because the compressed and uncompressed forms share it.
        etag = f'W/"{hashlib.sha256(plain).hexdigest()[:16]}"'
        static_files[name] = StaticFile(MEDIA_TYPES[Path(name).suffix], plain, compressed, etag)
    return static_files


def build_static_file_response(call: RequestContext, name: str) -> Response:
    """Return a static file, or 304 if the browser's cached copy is current. Raises Problem for an unknown file."""
    static_file = load_static_files().get(name)
    if static_file is None:
        raise Problem(Code.NOT_FOUND, f"the dashboard has no file {name!r}")
    headers = {**HEADERS, "etag": static_file.etag}
    if static_file.etag in call.header(b"if-none-match"):
        return Response(status_code=304, headers=headers)
    if "gzip" in call.header(b"accept-encoding"):
        return Response(
            static_file.packed, media_type=static_file.media_type, headers={**headers, "content-encoding": "gzip"}
        )
    return Response(static_file.plain, media_type=static_file.media_type, headers=headers)


class DashboardRoute(ApiRoute):
    """A route that serves the dashboard to clients that accept text/html, and its normal response to other clients."""

    async def serve_request(self, call: RequestContext, send: Send) -> None:
        if re.search(r"\btext/html\b", call.header(b"accept")):
            await build_static_file_response(call, PAGE)(call.scope, call.receive, send)
        else:
            await super().serve_request(call, send)


router = APIRouter(tags=["status"], route_class=DashboardRoute)
files_router = Router(include_in_schema=False)


@router.get("/", dependencies=[READ])
async def get_node_identity_and_leader(call: RequestContext) -> Banner:
    """Identify this node and its current leader.

    Clients that accept `text/html`, such as browsers, receive the dashboard instead.
    """
    status = call.services.replica.status()
    return Banner("ringrift-cluster", call.services.process.version, status.node_id, status.role, status.leader_id)


@files_router.get("/dashboard")
async def redirect_to_dashboard(call: RequestContext) -> RedirectResponse:
    # The redirect is relative so that it works behind a proxy that adds a path prefix.
    return RedirectResponse("./")


@files_router.get("/dashboard/{name}")
async def serve_static_file(call: RequestContext, name: str) -> Response:
    return build_static_file_response(call, name)
