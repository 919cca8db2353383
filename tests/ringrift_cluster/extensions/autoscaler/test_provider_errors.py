"""Every `read` token can see a provider's errors in the status, so they must not quote its secret arguments."""

from __future__ import annotations

import pytest

from ringrift_cluster.extensions.autoscaler.provider import LaunchRequest, Provider, ProviderFailed

KEY = "s3cret-provider-key"


@pytest.mark.parametrize(
    "command",
    [
        ("sh", "-c", 'echo "unknown option $0" >&2; exit 2', f"--api-key={KEY}"),
        ("env", f"CLOUD_KEY={KEY}", "sh", "-c", 'echo "unknown key $CLOUD_KEY" >&2; exit 2'),
        ("sh", "-c", f"CLOUD_KEY='{KEY}'; echo unknown $CLOUD_KEY >&2; exit 2"),
        ("sh", "-c", 'printf \'{"sold_out": "unknown account %s"}\' "$0"', KEY),
    ],
)
async def test_an_error_of_the_provider_keeps_its_text_but_not_the_key(command: tuple[str, ...]) -> None:
    with pytest.raises(ProviderFailed, match="unknown") as failure:
        await Provider(command).create(LaunchRequest("machine", "type", ()))
    assert KEY not in str(failure.value)


async def test_a_command_line_in_one_element_is_not_quoted() -> None:
    with pytest.raises(ProviderFailed) as failure:
        await Provider([f"/no/provider --api-key {KEY}"]).list()
    assert KEY not in str(failure.value)
