"""Every total and verdict of the API describes the whole cluster, although its lists have ten pages."""

from __future__ import annotations

from collections.abc import Iterator
from functools import reduce
from operator import getitem
from typing import Any

import httpx
import pytest
from msgspec.structs import replace
from prometheus_client.parser import text_string_to_metric_families

from ringrift_cluster.client import Client
from ringrift_cluster.monitoring.prometheus import MAX_RATED_CONFIGS
from ringrift_cluster.operations.artifacts.replication import SYNC_PAGE_SIZE
from ringrift_cluster.operations.models.model_views import MAX_OPPONENTS
from ringrift_cluster.operations.nodes.stale_jobs import MAX_STALE_JOBS
from statemachine.commands.work import AddWork
from statemachine.schema.artifacts import Artifact
from statemachine.schema.matches import PairStanding
from statemachine.schema.models import Model, ModelStatus
from statemachine.schema.peers import PeerStatus
from statemachine.schema.work import Work, WorkStatus
from statemachine.tallies import add_match_to_standing
from statemachine.types import Needs, PeerFacts
from tests.support.crowded_state import (
    DEAD_NODE,
    FILE_BYTES,
    LONG_JOB,
    LOST_FILE,
    ROWS,
    VOTER,
    build_node,
    build_state,
    serve_crowded_cluster,
)
from tests.support.endpoints import ENDPOINTS
from tests.support.memory_replica import MemoryReplica
from tests.support.messages import numbers_in
from tests.support.state_machine import CONFIG, TEMPLATE, build_pair_result, digest_of

PAGING_PARAMETERS = {"limit", "after", "offset", "most"}
CHAMPION = digest_of("model 1")
VOTER_FILES = {"manifest.files": ROWS - 1, "manifest.size_bytes": (ROWS - 1) * FILE_BYTES}

#: The values in the first page of each route that has a summary. A dot separates the keys of nested objects.
SUMMARIES: dict[str, dict[str, Any]] = {
    "/artifacts": {"total": ROWS},
    "/cluster_data_manifest": {"total_files": ROWS},
    "/data_manifest": VOTER_FILES,
    "/jobs": {"active_total": ROWS},
    "/manifest": {"total_files": ROWS},
    "/manifest/{peer_id}": VOTER_FILES,
    "/models": {"champions": {CONFIG: CHAMPION}},
    "/peers": {"alive": 1, "total": ROWS},
    "/progress": {"pending": ROWS, "running": ROWS},
    "/search/jobs": {"total": 2 * ROWS},
    "/search/models": {"total": ROWS},
    "/search/nodes": {"total": ROWS},
    "/search/work": {"total": 2 * ROWS + 1},
    "/status": {"total_peers": ROWS, "selfplay_jobs": ROWS, "work_queue.by_status.failed": 1},
    "/sync/status": {"state": "LOST", "lost_files": 1, "lost": [LOST_FILE], "total_files": ROWS},
    "/tokens": {"total": ROWS},
    "/work/pending": {"total": ROWS},
    "/work/status": {"total_items": 2 * ROWS + 1, "by_status.running": ROWS},
}
#: The fields of the paginated routes without a summary. Each field describes only the listed rows, or no rows at all.
PLAIN_LISTS = {
    "/abtest/list": "tests next",
    "/branches": "branches next",
    "/cmaes/status": "searches next",
    "/elo/champions": "configs",
    "/elo/history": "configs outdated",
    "/events": "",
    "/games": "files next total_games other_kind_games",
    "/gauntlet/results": "gauntlets next readings names conditions reviews",
    "/jobs/{job_id}/log": "",
    "/jobs/{job_id}/losses": "config run began_at_ms losses scalars omitted",
    "/matches": "matches next expired",
    "/outputs": "outputs next total_games",
    "/settings": "settings",
    "/ssh_tournament/status": "runs next",
    "/sync/orphans": "examined orphans next other_owner",
    "/tests": "tests next",
    "/tournament/list": "tournaments next",
    "/work": "items next",
}


@pytest.fixture(scope="module")
def crowded_url(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    with serve_crowded_cluster(tmp_path_factory.mktemp("crowded")) as url:
        yield url


@pytest.fixture(scope="module")
def http(crowded_url: str) -> Iterator[httpx.Client]:
    with httpx.Client(base_url=crowded_url, timeout=60) as http:
        yield http


def parse_metrics(text: str) -> dict[tuple[str, ...], float]:
    """Return the value of each sample by its name, which is followed by its config if it has one."""
    samples = (sample for family in text_string_to_metric_families(text) for sample in family.samples)
    return {(sample.name, *filter(None, [sample.labels.get("config")])): sample.value for sample in samples}


def test_every_paginated_route_is_in_a_table_of_this_file() -> None:
    fields_by_route = {
        endpoint.template: " ".join(getattr(next(iter(endpoint.answers), None), "__struct_fields__", ()))
        for endpoint in ENDPOINTS
        if PAGING_PARAMETERS.intersection(getattr(endpoint.query, "__struct_fields__", ()))
        and endpoint.template not in SUMMARIES
    }
    assert fields_by_route == PLAIN_LISTS


@pytest.mark.parametrize("route", SUMMARIES)
def test_the_summary_on_the_first_page_covers_all_pages(http: httpx.Client, route: str) -> None:
    page = http.get(route.format(peer_id=VOTER)).raise_for_status().json()
    assert {path: reduce(getitem, path.split("."), page) for path in SUMMARIES[route]} == SUMMARIES[route]


def test_the_metrics_count_all_rows(http: httpx.Client) -> None:
    metrics = parse_metrics(http.get("/metrics").text)
    names = ("cluster_peers_total", "work_queue_pending", "selfplay_jobs_running", "artifacts", "models")
    assert {name: metrics[f"ringrift_{name}",] for name in names} == dict.fromkeys(names, ROWS)


def test_a_shortened_list_of_stale_jobs_states_their_number(http: httpx.Client) -> None:
    response = http.post("/admin/jobs/reset-stale").json()
    assert len(response["found"]) == MAX_STALE_JOBS
    assert ROWS in numbers_in(response["detail"])


def test_the_client_finds_a_match_on_the_last_page(crowded_url: str) -> None:
    with Client(crowded_url) as client:
        assert [row.digest for row in client.artifacts(kind="book").artifacts] == [LOST_FILE]
        assert [row.work for row in client.work_list(status="failed").items] == ["long"]
        assert [row.job for row in client.jobs(ended=True, work_type="training").ended_jobs] == [LONG_JOB]
        assert [row.digest for row in client.models(status="champion").models] == [CHAMPION]


def test_the_client_lists_all_nodes_and_tokens(crowded_url: str) -> None:
    with Client(crowded_url) as client:
        assert len({row.peer for row in client.peers().peers}) == ROWS
        assert len({row.name for row in client.tokens().tokens}) == ROWS


@pytest.mark.parametrize("limit", [7, 2_500])
def test_the_client_returns_as_many_rows_as_the_limit_allows(crowded_url: str, limit: int) -> None:
    with Client(crowded_url) as client:
        assert len(client.work_list(limit=limit).items) == limit


async def test_missing_copies_are_counted_and_listed_in_order_on_all_pages(
    client: httpx.AsyncClient, replica: MemoryReplica
) -> None:
    digests = [digest_of(str(number)) for number in range(ROWS)]
    holders = [DEAD_NODE if number % 4_000 == 0 else "worker" for number in range(ROWS)]
    # Only the second oldest file is too large for the storage node.
    sizes = [500 if number == 1 else 1 for number in range(ROWS)]
    replica.machine = build_state(
        peers=[
            replace(build_node(VOTER, facts=PeerFacts(store_bytes=100)), role="voter"),
            replace(build_node("worker"), draining=True),
            build_node(DEAD_NODE, PeerStatus.DEAD),
        ],
        artifacts=[Artifact(digests[n], sizes[n], "games", CONFIG, n, 1, holders=(holders[n],)) for n in range(ROWS)],
    )
    lost = [digests[8_000], digests[4_000], digests[0]]
    first_page = (await client.get("/sync/status")).json()
    last_page = (await client.get("/sync/status", params={"after": ROWS - SYNC_PAGE_SIZE})).json()
    for page in (first_page, last_page):
        assert (page["state"], page["lost_files"], page["missing_copies"]) == ("LOST", 3, ROWS - 3)
        assert page["missing_bytes"] == sum(sizes) - 3
        assert page["obstacle"].split()[0] == VOTER
    assert (first_page["lost"], first_page["missing"][0]["digest"]) == (lost, digests[-1])
    assert (last_page["lost"], last_page["missing"][-1]["digest"], last_page["next"]) == ([], digests[1], 0)

    (alarm,) = [row for row in (await client.get("/status")).json()["alarms"] if row["kind"] == "last_copies"]
    assert ROWS - 3 in numbers_in(alarm["sentence"])
    assert alarm["waited_ms"] == replica.machine.state.now_ms - 1


@pytest.mark.system
async def test_an_item_is_not_called_impossible_if_one_node_of_many_could_run_it(
    client: httpx.AsyncClient, replica: MemoryReplica
) -> None:
    nodes = [build_node(f"node-{number}", facts=PeerFacts(cpu_slots=1)) for number in range(ROWS)]
    nodes[-1] = replace(build_node("large", facts=PeerFacts(cpu_slots=8)), draining=True)
    spec = AddWork("wide", "export", template=TEMPLATE, needs=Needs(cpu_slots=8))
    replica.machine = build_state(peers=nodes, work=[Work(spec, WorkStatus.PENDING, 1, 1, 1)])
    why = (await client.get("/work/wide")).json()["why"]
    assert [(reason["code"], reason["count"]) for reason in why["reasons"]] == [("draining", 1)]
    assert ROWS in numbers_in(why["sentence"])


def build_champion(config: str, number: int) -> Model:
    return Model(digest_of(config), config, 1, ModelStatus.CHAMPION, number, 1, "", "", 1)


def build_standing(config: str, player: str, opponent: str) -> PairStanding:
    result = build_pair_result(*sorted([player, opponent]), wins=1, losses=1)
    return add_match_to_standing(PairStanding(config, result.a, result.b), result, 1)


async def test_finished_configs_do_not_displace_the_rating_of_an_enabled_config(
    client: httpx.AsyncClient, replica: MemoryReplica
) -> None:
    configs = [*(f"finished-{number}" for number in range(10 * MAX_RATED_CONFIGS)), CONFIG]
    replica.machine = build_state(
        models=[build_champion(config, number) for number, config in enumerate(configs)],
        standings=[build_standing(CONFIG, f"{digest_of(CONFIG)}@policy-only", "random")],
    )
    assert parse_metrics((await client.get("/metrics")).text)["ringrift_elo_games_played", CONFIG] > 0


async def test_the_results_against_one_model_are_complete(client: httpx.AsyncClient, replica: MemoryReplica) -> None:
    champion, opponent = build_champion(CONFIG, 1), digest_of("opponent")
    players = [f"{champion.digest}@mcts-{number}" for number in range(10 * MAX_OPPONENTS)]
    replica.machine = build_state(
        models=[champion], standings=[build_standing(CONFIG, player, f"{opponent}@policy-only") for player in players]
    )
    response = await client.get(f"/models/{champion.digest}", params={"opponent": opponent})
    assert len(response.json()["opponents"]) == len(players)
