"""The OpenAPI document and the page /docs describe fields and values with their `#:` comments."""

from __future__ import annotations

import inspect

import httpx
import pytest

from ringrift_cluster.api.field_descriptions import COMMON_FIELDS
from ringrift_cluster.protocol.source_comments import read_field_comments
from ringrift_cluster.protocol.work import NewWork
from statemachine.types import Needs, ReasonCode


async def test_the_document_describes_fields_and_values(client: httpx.AsyncClient) -> None:
    schemas = (await client.get("/openapi.json")).json()["components"]["schemas"]
    needs_descriptions = {name: field["description"] for name, field in schemas["Needs"]["properties"].items()}
    assert needs_descriptions == read_field_comments(Needs)
    work_fields = schemas["NewWork"]["properties"]
    assert work_fields["work_id"]["description"] == COMMON_FIELDS["work_id"]
    assert work_fields["config"]["description"] == read_field_comments(NewWork)["config"] != COMMON_FIELDS["config"]
    assert f"`lost_input`: {read_field_comments(ReasonCode)['LOST_INPUT']}" in schemas["ReasonCode"]["description"]


async def test_the_page_shows_the_descriptions_of_fields(client: httpx.AsyncClient) -> None:
    page = (await client.get("/docs")).text
    assert 'id="schema-NewWork"' in page
    assert read_field_comments(Needs)["ram_bytes"] in page


def test_a_type_whose_source_was_deleted_has_no_comments(monkeypatch: pytest.MonkeyPatch) -> None:
    def refuse_source(module: object) -> str:
        raise OSError("source code not available")

    with monkeypatch.context() as patch:
        patch.setattr(inspect, "getsource", refuse_source)
        comments = read_field_comments(Needs)
    assert comments == {}
