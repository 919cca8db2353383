"""Secret values stay on voters, and a follower that never sees them computes the same state."""

from __future__ import annotations

import random
from functools import partial

import msgspec
import pytest

from statemachine import settings as st
from statemachine.cluster.secrets import DELETION_INTERVAL_MS
from statemachine.commands import AttributedCommand, Command, IdempotentCommand, SignedCommand
from statemachine.commands.cluster import ChangeSetting, RaiseFeatureLevel, get_max_setting_chars
from statemachine.commands.jobs import FailJob, RestartJob
from statemachine.commands.origins import Creator, Purpose, RowOrigin
from statemachine.commands.plans import PinTemplate
from statemachine.commands.work import CancelWork, RunCommand
from statemachine.entries import replace_commands
from statemachine.errors import Code, Done, Rejected
from statemachine.feature_levels import SUPPORTED_FEATURE_LEVEL, VOTER_SECRETS
from statemachine.settings.templates import BRACES, Restart, Template
from statemachine.state import State
from statemachine.types import MAX_TEXT_CHARS
from tests.support.snapshots import download_as_follower, restore_as_follower, restore_from_snapshot
from tests.support.state_machine import (
    StateMachineCluster,
    add_work,
    assign_work,
    change_setting,
    define_template,
    fail_job,
    given,
    join_node,
    resolve_secret,
    rows_digest,
    start_job,
)

MARK = "s3cret"
ORIGIN = RowOrigin(Creator.ADMIN, Purpose.SEARCH)


def run_command(work: str, **variables: str) -> RunCommand:
    return RunCommand(work, ("true",), 60_000, variables)


def set_provider(*arguments: str) -> ChangeSetting:
    return change_setting("autoscaling", st.Autoscaling(provider=arguments))


def list_values(state: State) -> set[str]:
    return {secret.value for secret in state.secrets.list_secrets()}


class ClusterWithFollower(StateMachineCluster):
    """Sends each entry to a follower as a voter does, and checks that the follower agrees and learns no value."""

    follower = None

    def apply(self, *commands: Command):
        if self.follower is None:
            self.follower = restore_as_follower(self.machine)
        results = super().apply(*commands)
        index, term, entry = self.log[-1]
        public_entry = replace_commands(entry, self.machine.concealed_commands)
        self.follower.apply(index, term, public_entry)
        assert MARK.encode() not in public_entry
        assert self.follower.chain == self.machine.chain
        assert not self.follower.state.secrets
        return results


def pass_deletion_interval(cluster: StateMachineCluster) -> None:
    cluster.advance_time(DELETION_INTERVAL_MS)


WRAPPERS = {
    "plain": lambda command: command,
    "once": lambda command: IdempotentCommand("request", 60_000, command),
    "expired": lambda command: IdempotentCommand("request", 0, command),
    "signed": lambda command: SignedCommand("operator", IdempotentCommand("request", 60_000, command)),
    "attributed": lambda command: AttributedCommand(ORIGIN, SignedCommand("operator", command)),
}
COMMANDS = {
    "template": define_template(env={"KEY": MARK}),
    "command": run_command("w", KEY=MARK),
    "provider": set_provider("env", f"KEY={MARK}", "provider"),
    "stale version": change_setting("template/t", Template(("true",), {"KEY": MARK}), version=7),
    "invalid template": ChangeSetting("template/t", f'{{"argv": [], "env": {{"KEY": "{MARK}", "N": 1}}}}'),
    "invalid provider": ChangeSetting("autoscaling", f'{{"provider": [1, "{MARK}"]}}'),
}


@pytest.mark.parametrize("wrapper", WRAPPERS)
@pytest.mark.parametrize("name", COMMANDS)
def test_a_follower_gets_no_value_from_an_accepted_refused_or_repeated_command(name, wrapper):
    cluster = ClusterWithFollower()
    command = WRAPPERS[wrapper](COMMANDS[name])
    cluster.apply(set_provider("other"), command, command)
    assert MARK.encode() not in download_as_follower(cluster.machine)
    assert rows_digest(cluster.follower.state) == rows_digest(cluster.state)


def test_a_voter_resolves_the_values_also_after_loading_a_snapshot():
    value = f"{MARK}/{{seed}}/{{{{literal}}}}/{{seed}}/{{inputs:games}}"
    cluster = given(define_template("t", env={"KEY": value}), run_command("w", KEY="{x}"), set_provider("a", "", "b"))
    state = restore_from_snapshot(cluster.machine).state
    assert resolve_secret(state, state.template("t").env["KEY"]) == value
    assert resolve_secret(state, state.work["w"].command.env["KEY"]) == "{x}"
    assert [resolve_secret(state, text) for text in state.autoscaling.provider] == ["a", "", "b"]
    assert list_values(state) == {value, "{x}", "a", "b"}


@pytest.mark.parametrize("seed", range(20))
def test_a_reference_has_the_placeholders_of_its_value_and_none_of_its_text(seed):
    rng = random.Random(seed)
    pieces = (MARK, "{seed}", "{tree}", "{each:games}", "{model:.pt}", f"{{{{{MARK}}}}}", "/", "\n", "é", '"')
    variables = {f"V{number}": "".join(rng.choices(pieces, k=rng.randrange(5))) for number in range(8)}
    cluster = ClusterWithFollower()
    cluster.apply_steps(define_template("t", env=variables))
    for name, text in cluster.state.template("t").env.items():
        assert set(BRACES.findall(text)) - {""} == set(BRACES.findall(variables[name])) - {""}
        assert resolve_secret(cluster.state, text) == variables[name]


@pytest.mark.parametrize("report", [FailJob, partial(RestartJob, count=1)], ids=["failure", "restart"])
@pytest.mark.parametrize("work", ["item", "command", "unknown"])
def test_the_error_of_a_job_has_names_instead_of_its_values(work, report):
    cluster, key = ClusterWithFollower(), f"{MARK}-key"
    cluster.apply_steps(
        join_node("n1"),
        define_template("t", env={"KEY": f"{key}{{seed}}", "THREADS": "1"}, restart=Restart()),
        add_work("item", template="t"),
        run_command("command", KEY=key, THREADS="1"),
        *(step for name in ("item", "command") for step in (assign_work(name, "n1"), start_job(name))),
    )
    fence = cluster.job(work).fence if work in cluster.state.work else 0
    cluster.apply(report(f"{work}.1", fence, error_class="user", error=f"line 1: bad {key if fence else 'job'}"))
    errors = [command.error for command in cluster.machine.concealed_commands.values()]
    assert errors == (["line 1: bad $KEY"] if fence else [])


def test_a_value_of_only_placeholders_is_public():
    variables = {"PYTHONPATH": "{tree}", "HIDDEN": ""}
    assert given(define_template("t", env=variables)).state.template("t").env == variables


def test_writing_the_same_values_again_changes_nothing():
    template, command = define_template("t", env={"A": MARK, "B": "b"}), run_command("w", KEY=MARK)
    cluster = given(template, command)
    cluster.machine = restore_from_snapshot(cluster.machine)
    assert cluster.apply_steps(template) == {"version": 1}
    assert cluster.apply_steps(ChangeSetting("template/t", cluster.state.settings["template/t"].value)) == {
        "version": 1
    }
    assert cluster.apply_steps(command)["repeat"]
    cluster.assert_refused(run_command("w", KEY="other"), Code.CONFLICT)
    assert cluster.apply_steps(define_template("t", env={"A": "new", "B": "b"})) == {"version": 2}


@pytest.mark.parametrize("text", ["{", "[1]", "[" * 100_000, '{"env": 1, "provider": 1}'], ids=range(4))
def test_a_setting_of_another_shape_is_refused(text):
    cluster = ClusterWithFollower()
    cluster.assert_refused(ChangeSetting("template/t", text), Code.INVALID)


def test_a_setting_that_outgrows_the_limit_through_its_references_is_refused():
    cluster = ClusterWithFollower()
    text = msgspec.json.encode({"argv": ["true"], "env": {"KEY": MARK}, "padding": ""}).decode()
    padding = "x" * (get_max_setting_chars(VOTER_SECRETS) - len(text))
    (result,) = cluster.apply(ChangeSetting("template/t", text.replace('""', f'"{padding}"')))
    assert isinstance(result, Rejected)


def build_cluster_of_level_8() -> StateMachineCluster:
    longest_value = f"{{{'p' * (MAX_TEXT_CHARS - 3)}}}/"
    return given(
        define_template("t", env={"KEY": f"{MARK}-pinned"}),
        PinTemplate("t", "c"),
        define_template("t", env={"KEY": f"{MARK}-template", "LONG": longest_value}),
        define_template("plain"),
        PinTemplate("plain", "c"),
        run_command("w", KEY=f"{MARK}-command"),
        run_command("plain"),
        set_provider(f"{MARK}-provider"),
        level=VOTER_SECRETS - 1,
    )


def test_raising_the_level_moves_the_stored_values_and_keeps_the_versions():
    cluster = build_cluster_of_level_8()
    assert not cluster.state.secrets
    versions = {name: (setting.version, setting.at_ms) for name, setting in cluster.state.settings.items()}
    results = cluster.apply(
        RaiseFeatureLevel(SUPPORTED_FEATURE_LEVEL), run_command("same-entry", KEY=f"{MARK}-same-entry")
    )
    assert all(isinstance(result, Done) for result in results)
    assert MARK.encode() not in download_as_follower(cluster.machine)
    state = cluster.state
    (pinned_name,) = (name for name, pinned in state.pinned_templates.items() if pinned.source == "t")
    programs = (state.template("t"), state.template(pinned_name), state.work["w"].command)
    assert [resolve_secret(state, program.env["KEY"]) for program in programs] == [
        f"{MARK}-{owner}" for owner in ("template", "pinned", "command")
    ]
    assert resolve_secret(state, state.autoscaling.provider[0]) == f"{MARK}-provider"
    assert {name: (setting.version, setting.at_ms) for name, setting in state.settings.items()} == versions


def test_raising_the_level_masks_the_values_in_earlier_errors():
    cluster = given(
        join_node("n1"),
        define_template("t", env={"KEY": f"{MARK}-template"}, restart=Restart()),
        add_work("item", template="t", max_attempts=1),
        add_work("dependent", depends_on=("item",)),
        run_command("command", KEY=f"{MARK}-command"),
        *(step for name in ("item", "command") for step in (assign_work(name, "n1"), start_job(name))),
        add_work("failing"),
        assign_work("failing", "n1"),
        fail_job("failing"),
        level=VOTER_SECRETS - 1,
    )
    item_job, command_job = cluster.job("item"), cluster.job("command")
    cluster.apply_steps(
        RestartJob(item_job.job, item_job.fence, 1, "user", f"bad {MARK}-template"),
        FailJob(item_job.job, item_job.fence, "user", f"bad {MARK}-template"),
        FailJob(command_job.job, command_job.fence, "user", f"bad {MARK}-command"),
    )
    events = cluster.events()
    cluster.apply_steps(RaiseFeatureLevel(SUPPORTED_FEATURE_LEVEL))
    assert MARK.encode() not in download_as_follower(cluster.machine)
    assert [cluster.state.jobs[job.job].error for job in (item_job, command_job)] == ["bad $KEY"] * 2
    assert cluster.events()[:-1] == events


def test_the_references_do_not_depend_on_the_order_of_rows_or_variables():
    chains = set()
    for step in (1, -1):
        cluster = build_cluster_of_level_8()
        for table in (cluster.state.settings, cluster.state.pinned_templates, cluster.state.work):
            rows = list(table.items())[::step]
            table.clear()
            table.update(rows)
        cluster.apply_steps(RaiseFeatureLevel(SUPPORTED_FEATURE_LEVEL))
        chains.add(cluster.machine.chain)
    assert len(chains) == 1


def test_only_values_that_no_setting_test_or_command_uses_are_deleted():
    cluster = given(
        change_setting("retention", st.Retention(work_ms=600_000)),
        define_template("t", env={"KEY": "pinned"}),
        PinTemplate("t", "c"),
        define_template("t", env={"KEY": "replaced"}),
        define_template("t", env={"KEY": "template"}),
        set_provider("provider"),
        run_command("queued", KEY="queued"),
        run_command("expired", KEY="expired", SHARED="template"),
        CancelWork("expired"),
    )
    pass_deletion_interval(cluster)
    assert list_values(cluster.state) == {"pinned", "template", "provider", "queued"}
    cluster.apply_steps(define_template("new", env={"A": "replaced", "B": "new"}))
    assert [resolve_secret(cluster.state, text) for text in cluster.state.template("new").env.values()] == [
        "replaced",
        "new",
    ]
    assert resolve_secret(cluster.state, cluster.state.template("t").env["KEY"]) == "template"


def test_a_follower_passes_the_deletion_interval_in_step_with_its_voter():
    cluster = ClusterWithFollower()
    cluster.apply_steps(set_provider(MARK), set_provider("new"))
    pass_deletion_interval(cluster)
    assert list_values(cluster.state) == {"new"}
