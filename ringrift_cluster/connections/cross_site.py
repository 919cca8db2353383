"""Rejects cross-site browser requests to a node that does not require tokens.

Web pages cannot forge the following headers. Clients other than browsers send only `Host`.

| Header | The request is rejected if |
|---|---|
| `Host` | the name is not this node's. With DNS rebinding, the name's owner could even read the responses. |
| `Sec-Fetch-Site` | it comes from another site or another port of this machine, unless the user followed a link. |
| `Origin` | the origin is not this node's, unless `Sec-Fetch-Site` is "same-origin". |
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import dataclass

Headers = Sequence[tuple[bytes, bytes]]

_CHECKED_HEADERS = frozenset({b"host", b"origin", b"sec-fetch-site"})
#: `Sec-Fetch-Site` values for a request from the same origin, and for a URL that the user typed.
_ALLOWED_FETCH_SITES = (b"same-origin", b"none")


@dataclass(frozen=True, slots=True)
class NodeHostNames:
    """The host names of a node, in the form in which browsers send them."""

    #: Accepted host names, in addition to localhost and all IP addresses.
    hosts: frozenset[bytes] = frozenset()
    #: The `host` or `host:port` addresses at which proxies expose the node to browsers.
    pages: frozenset[bytes] = frozenset()


def build_accepted_host_names(hosts: Iterable[str], pages: Iterable[str] = ()) -> NodeHostNames:
    """Return the accepted names of a node that is reached directly at `hosts` and through proxies at `pages`."""
    proxy_addresses = [_encode_host(page) for page in pages]
    return NodeHostNames(
        frozenset([*map(_encode_host, hosts), *map(_strip_port, proxy_addresses)]), frozenset(proxy_addresses)
    )


def find_request_rejection_reason(method: bytes, headers: Headers, names: NodeHostNames) -> str:
    """Return the reason to reject a request, or an empty string if it is allowed. Header names must be lower case."""
    checked_headers = [(name, value.lower()) for name, value in headers if name in _CHECKED_HEADERS]
    hosts = [value for name, value in checked_headers if name == b"host"]
    for host in hosts:
        if not _is_accepted_host(host, names):
            host_name = _strip_port(host).decode("latin-1")
            return (
                f"the host name {host_name} is not accepted, because another site could have pointed it at this node;"
                f" if the name is correct, add it to the node's server_names: serve --server-names {host_name}"
            )
    sites = [value for name, value in checked_headers if name == b"sec-fetch-site"]
    if any(site not in _ALLOWED_FETCH_SITES for site in sites) and not _is_top_level_navigation(method, headers):
        return "cross-site request rejected: a node without tokens accepts browser requests only from its own dashboard"
    if b"same-origin" in sites:
        # A proxy may have rewritten the Host header, so it cannot be compared with Origin.
        return ""
    for name, value in checked_headers:
        page = value.partition(b"://")[2]
        if name == b"origin" and (not page or page not in hosts) and page not in names.pages:
            origin = page.decode("latin-1")
            advice = f"; if that is a proxy for this node, add it to server_names: serve --server-names {origin}"
            return f"cross-origin request from {origin or 'an unknown origin'} rejected{advice if origin else ''}"
    return ""


def _is_accepted_host(host: bytes, names: NodeHostNames) -> bool:
    name = _strip_port(host)
    last_label = name.rpartition(b".")[2]
    # Browsers always treat a host that ends in a number, or is in brackets, as an IP address.
    return (
        not host or last_label.isdigit() or last_label == b"localhost" or host.startswith(b"[") or name in names.hosts
    )


def _is_top_level_navigation(method: bytes, headers: Headers) -> bool:
    """Return whether the request is a top-level navigation, whose response the linking page cannot read."""
    by_name = dict(headers)
    destination = by_name.get(b"sec-fetch-dest", b"document")
    return method == b"GET" and by_name.get(b"sec-fetch-mode") == b"navigate" and destination == b"document"


def _strip_port(host: bytes) -> bytes:
    return host.partition(b":")[0].removesuffix(b".")


def _encode_host(host: str) -> bytes:
    """Encode a host name as clients send it: in lower case, with non-ASCII labels in Punycode."""
    name = host.lower().removesuffix(".")
    try:
        return name.encode("idna")
    except UnicodeError:
        return name.encode()
