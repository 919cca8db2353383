"""The check of `doctor` that this machine can use the cluster that is saved on it."""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor

from executors.text import files as text_files
from ringrift_cluster.cli.core.connection_hints import describe_saved_cluster
from ringrift_cluster.cli.core.context import CliContext, default_to_https
from ringrift_cluster.client import Client, ClientError, Unreachable
from ringrift_cluster.client.defaults import SavedClusterDirectory
from ringrift_cluster.security.secret_text import UnusableSecret
from ringrift_cluster.security.tls import TlsError
from statemachine.conditions import Condition, Severity

TIMEOUT_S = 5.0


def check_saved_cluster(call: CliContext, saved_cluster: SavedClusterDirectory) -> Condition:
    """Send a request with the operator's token to each voter. One working voter is enough for commands."""
    origin = describe_saved_cluster(saved_cluster)
    urls = default_to_https(call.api).split(",")

    def request_status(url: str) -> ClientError | None:
        path = call.token_file_path
        token = text_files.read(path.expanduser()).strip() if path else call.token
        try:
            with Client(url, token=token, ca=saved_cluster.ca_cert_path, timeout_s=TIMEOUT_S, retry_s=0) as client:
                client.status()
        except ClientError as error:
            return error
        return None

    try:
        with ThreadPoolExecutor(len(urls)) as pool:
            errors = [error for error in pool.map(request_status, urls) if error is not None]
    except (OSError, ValueError, text_files.InvalidTextError, TlsError, UnusableSecret) as error:
        remedy = f"restore the file, or repeat an interrupted `fleet create`; {origin}"
        return Condition("cluster", f"the saved files are unusable: {error}", remedy, severity=Severity.FAILED)
    if not errors:
        return Condition(
            "cluster", f"every voter that is saved in {saved_cluster.folder} responds", severity=Severity.OK
        )
    remedy = "pass or save a valid token"
    if any(isinstance(error, Unreachable) for error in errors):
        remedy = "start the voters with `ringrift-node fleet start`, and check that no firewall blocks their port"
    severity = Severity.FAILED if len(errors) == len(urls) else Severity.WARNING
    return Condition("cluster", "; ".join(dict.fromkeys(map(str, errors))), f"{remedy}; {origin}", severity=severity)
