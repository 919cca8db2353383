"""Decides which of the CLI's environment variables a node uses for settings that no other source provides."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field

from ringrift_cluster.config.node_settings import SHELL_VARIABLES, Settings


@dataclass(frozen=True)
class CliEnvironmentFallbacks:
    """The outcome of using the CLI's environment variables as fallbacks for node settings."""

    #: Settings taken from CLI variables because no other source sets them.
    settings: Mapping[str, str] = field(default_factory=dict)
    #: Name of the variable that supplied the root token, or empty.
    root_token_variable: str = ""
    #: Warnings about CLI variables that were used or ignored.
    warnings: tuple[str, ...] = ()


def resolve_cli_environment_fallbacks(
    settings: Settings, environ: Mapping[str, str], *, joined: bool
) -> CliEnvironmentFallbacks:
    """Decide which of the CLI's environment variables the node uses as fallbacks. This is a pure function.

    Service units from earlier releases pass the root token in these variables. `joined` is true if the node has
    exchanged a join token for its own token.
    """
    variables = {setting: name for setting, name in SHELL_VARIABLES.items() if environ.get(name)}
    credentials = {
        "a root token": settings.auth_token or settings.auth_token_file,
        "a join token": settings.join_token or settings.join_token_file,
        "a token of its own": joined,
    }
    ignore_reasons = {"tls_ca": "the node's settings already specify a CA certificate"} if settings.tls_ca else {}
    if token := next((description for description, is_present in credentials.items() if is_present), ""):
        ignore_reasons |= dict.fromkeys(("auth_token", "auth_token_file"), f"this node has {token}")
    fallbacks = {setting: environ[name] for setting, name in variables.items() if setting not in ignore_reasons}
    if "auth_token" in fallbacks:
        fallbacks.pop("auth_token_file", None)
    warnings = [
        f"{name} is ignored because it is meant for CLI commands and {ignore_reasons[setting]}."
        for setting, name in variables.items()
        if setting in ignore_reasons
    ]
    root_variable = next((variables[setting] for setting in fallbacks if setting != "tls_ca"), "")
    if root_variable:
        warnings.append(
            f"Using {root_variable} as the cluster's root token because no other setting provides one. This"
            " variable is meant for CLI commands; set the root token in"
            f" {root_variable.replace('RINGRIFT_', 'RINGRIFT_CLUSTER_')} or the settings file instead."
        )
    return CliEnvironmentFallbacks(fallbacks, root_variable, tuple(warnings))
