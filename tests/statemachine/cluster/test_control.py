"""The clock, the switches, the settings and the request ids."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from statemachine import settings as st
from statemachine.cluster.control import MAX_STEP_MS, undecodable_setting_error
from statemachine.commands import IdempotentCommand, encode_command, explain_invalid_command, required_feature_level
from statemachine.commands.cluster import (
    ChangeSetting,
    ConfigureVoters,
    PauseCluster,
    RaiseFeatureLevel,
    get_max_setting_chars,
)
from statemachine.commands.configs import ChangeConfig
from statemachine.commands.work import CancelWork, ClaimWork
from statemachine.errors import Code, Done
from statemachine.feature_levels import (
    CONTROLLER_SETTING_REMOVAL,
    EVENT_DETAILS,
    LARGE_SETTINGS,
    MACHINE_INVENTORY,
    SUPPORTED_FEATURE_LEVEL,
)
from statemachine.settings import codec as settings_codec
from statemachine.settings.game_configs import GameConfig, Gate, Selfplay, Stage, Training
from statemachine.types import VoterInfo
from tests.support.state_machine import (
    StateMachineCluster,
    add_claimable_work,
    change_setting,
    claim_work,
    complete_job,
    define_game_config,
    given,
    join_node,
)

# --- clock ------------------------------------------------------------------------------------------


def test_the_clock_moves_by_what_the_leaders_stamps_add():
    cluster = given()
    before = cluster.now_ms
    cluster.elapsed_ms += 700
    cluster.apply()
    assert cluster.now_ms == before + 700


def test_one_step_of_the_clock_is_bounded():
    cluster = given()
    before = cluster.now_ms
    cluster.elapsed_ms += 3_600_000
    cluster.apply()
    assert cluster.now_ms == before + MAX_STEP_MS
    cluster.elapsed_ms += 100
    cluster.apply()
    assert cluster.now_ms == before + MAX_STEP_MS + 100


def test_nothing_expires_because_a_leader_was_missing():
    cluster = given(join_node("a"), add_claimable_work("w1", ttl_ms=10_000)).advance_time(9_000)
    before = cluster.now_ms
    cluster.term, cluster.elapsed_ms = cluster.term + 1, 86_400_000
    cluster.apply()
    assert cluster.now_ms == before
    assert cluster.status("w1") == "pending"
    cluster.advance_time(1_000)
    assert cluster.now_ms == before + 1_000
    assert cluster.status("w1") == "expired"


def test_a_stamp_of_an_older_term_or_an_older_moment_moves_nothing():
    cluster = given().elect_new_leader().advance_time(500)
    row = cluster.state.cluster
    cluster.term, cluster.elapsed_ms = 1, 999_999
    cluster.apply()
    assert cluster.state.cluster == row
    cluster.term, cluster.elapsed_ms = 2, 400
    cluster.apply()
    assert cluster.state.cluster == row


# --- switches ---------------------------------------------------------------------------------------


def test_a_pause_emits_one_event_and_keeps_its_reason():
    cluster = given(PauseCluster(True, "moving racks"), PauseCluster(True, "again"))
    assert (cluster.state.cluster.paused, cluster.state.cluster.pause_reason) == (True, "moving racks")
    cluster.apply_steps(PauseCluster(False, "done"), PauseCluster(False))
    assert (cluster.state.cluster.paused, cluster.state.cluster.pause_reason) == (False, "")
    assert cluster.events() == ["FeatureLevelRaised", "ClusterPaused", "ClusterResumed"]


def test_reports_go_on_while_the_cluster_is_paused():
    cluster = given(add_claimable_work("w1"), claim_work("c1"), PauseCluster(True), complete_job("w1"))
    assert cluster.status("w1") == "completed"


PREVIOUS_LEVEL = SUPPORTED_FEATURE_LEVEL - 1


def test_the_feature_level_only_rises():
    cluster = given()
    assert cluster.apply_steps(RaiseFeatureLevel(SUPPORTED_FEATURE_LEVEL)) == SUPPORTED_FEATURE_LEVEL
    cluster.assert_refused(
        RaiseFeatureLevel(PREVIOUS_LEVEL), Code.ILLEGAL_TRANSITION, SUPPORTED_FEATURE_LEVEL, PREVIOUS_LEVEL
    )
    assert cluster.events("FeatureLevelRaised") == ["cluster"]


def test_the_feature_level_waits_for_every_node_that_may_come_back():
    cluster = given(
        join_node("old", release="1.0", feature_level=PREVIOUS_LEVEL), join_node("new"), level=PREVIOUS_LEVEL
    )
    cluster.assert_refused(
        RaiseFeatureLevel(SUPPORTED_FEATURE_LEVEL), Code.CONFLICT, "'old'", "1.0", SUPPORTED_FEATURE_LEVEL
    )
    cluster.apply_steps(join_node("old", incarnation=2))
    assert cluster.apply_steps(RaiseFeatureLevel(SUPPORTED_FEATURE_LEVEL)) == SUPPORTED_FEATURE_LEVEL


def test_of_many_nodes_that_hold_the_feature_level_back_some_are_named():
    cluster = given(*(join_node(f"n{n:02}", feature_level=PREVIOUS_LEVEL) for n in range(12)), level=PREVIOUS_LEVEL)
    told = cluster.assert_refused(RaiseFeatureLevel(SUPPORTED_FEATURE_LEVEL), Code.CONFLICT, "'n00'", "'n09'", 2)
    assert "'n10'" not in told


def test_a_dead_node_holds_the_feature_level_back_only_while_it_votes():
    cluster = given(
        ConfigureVoters((voter("old"),)),
        join_node("old", feature_level=PREVIOUS_LEVEL),
        join_node("new"),
        level=PREVIOUS_LEVEL,
    ).advance_time(200_000)
    assert cluster.state.peers["old"].status == "dead"
    cluster.apply_steps(join_node("new"))
    cluster.assert_refused(RaiseFeatureLevel(SUPPORTED_FEATURE_LEVEL), Code.CONFLICT, "'old'")
    cluster.apply_steps(ConfigureVoters((voter("new"),)))
    assert cluster.apply_steps(RaiseFeatureLevel(SUPPORTED_FEATURE_LEVEL)) == SUPPORTED_FEATURE_LEVEL


# --- voters -----------------------------------------------------------------------------------------


def voter(name: str, log: str = "") -> VoterInfo:
    return VoterInfo(name, f"{name}:8771", f"http://{name}:8770", log)


def test_voters_are_stored_with_the_entry_that_set_them():
    cluster = given()
    assert cluster.state.voters.voters == ()
    index = cluster.apply_steps(ConfigureVoters((voter("a", "l1"), voter("b")), "r1"))
    assert cluster.state.voters.index == index
    assert (cluster.state.voters.request, cluster.state.voters.voters) == ("r1", (voter("a", "l1"), voter("b")))


def test_added_removed_and_reinitialized_voters_emit_events():
    cluster = given(ConfigureVoters((voter("a", "l1"), voter("b"))))
    cluster.apply_steps(ConfigureVoters((voter("a", "l1"), voter("b", "l2"))))
    assert cluster.events() == ["FeatureLevelRaised", "VoterAdded", "VoterAdded"]
    cluster.apply_steps(ConfigureVoters((voter("a", "l9"), voter("c", "l3"))))
    assert cluster.events()[3:] == ["VoterAdded", "VoterRemoved", "VoterAdded"]


# --- settings ---------------------------------------------------------------------------------------


def test_a_setting_takes_effect_and_counts_its_versions():
    cluster = given()
    assert cluster.apply_steps(change_setting("timing", st.Timing(backoff_ms=77))) == {"version": 1}
    assert cluster.state.timing.backoff_ms == 77
    assert cluster.apply_steps(change_setting("timing", st.Timing(backoff_ms=77))) == {"version": 1}
    assert cluster.apply_steps(change_setting("timing", st.Timing(backoff_ms=78), version=1)) == {"version": 2}
    assert cluster.events("SettingChanged") == ["timing", "timing"]


@pytest.mark.parametrize(
    ("level", "told"), [(EVENT_DETAILS - 1, {}), (SUPPORTED_FEATURE_LEVEL, {"fields": "backoff_ms,grace_ms"})]
)
def test_an_event_names_the_fields_of_a_setting_that_changed(level, told):
    cluster = given(change_setting("timing", st.Timing(backoff_ms=77)), level=level)
    cluster.apply_steps(change_setting("timing", replace(st.Timing(), grace_ms=9_000)))
    first, second = (event.detail for event in cluster.state.events.values() if event.kind == "SettingChanged")
    assert "fields" not in first
    assert second.items() - first.items() == {("version", "2"), *told.items()}


def test_two_operators_do_not_overwrite_each_other_unseen():
    cluster = given(change_setting("limits", st.Limits(events=50)))
    cluster.assert_refused(
        change_setting("limits", st.Limits(events=60), version=0), Code.CONFLICT, "'limits'", "1", "0"
    )
    cluster.apply_steps(change_setting("limits", st.Limits(events=60), version=1))


@pytest.mark.parametrize(
    ("name", "value", "word"),
    [
        ("timeout", "{}", "timing"),
        ("config", "{}", "config/NAME"),
        ("timing/fast", "{}", "'timing/fast'"),
        ("template/", "{}", "'template/'"),
        ("timing", "{", "timing"),
        ("timing", '{"heartbeat_ms": 0}', "heartbeat_ms"),
        ("timing", '{"peer_timeout": 90}', "peer_timeout"),
        ("timing", '{"heartbeat_ms": 30000}', "suspect_after_ms"),
        ("timing", '{"dead_after_ms": 45000}', "dead_after_ms"),
        ("timing", '{"lease_ms": {"default": 44999}, "grace_ms": 1000}', "lease"),
        ("timing", '{"lease_ms": {"training": 900000}, "grace_ms": 295000}', "grace_ms"),
        ("controller/placement", '{"enabled": 1}', "enabled"),
        ("template/run", '{"argv": []}', "argv"),
        ("host/x", '{"gateway": "a", "address": "h"}', "user"),
        (f"config/{'x' * 33}", "{}", 32),
        ("timing", "", "timing"),
    ],
)
def test_an_invalid_value_is_rejected_with_the_setting_name(name, value, word):
    given().assert_refused(ChangeSetting(name, value), Code.INVALID, word)


def test_a_gate_whose_cap_is_below_its_floor_is_refused():
    cluster = given(define_game_config())
    config = cluster.state.config("square8_2p")
    assert config is not None
    bad = replace(config, gate=replace(config.gate, floor_games=10, cap_games=9))
    cluster.assert_refused(change_setting("config/square8_2p", bad), Code.INVALID, "config/square8_2p", "floor_games")


def test_a_lease_without_an_entry_of_its_own_is_the_default():
    timing = st.Timing(lease_ms={"training": 900_000}, timeout_ms={"default": 5, "export": 7})
    assert (timing.lease_duration_ms("training"), timing.lease_duration_ms("selfplay")) == (900_000, 300_000)
    assert (timing.job_timeout_ms("export"), timing.job_timeout_ms("selfplay")) == (7, 5)
    assert st.Timing(timeout_ms={}).job_timeout_ms("selfplay") == 5_400_000


def test_a_config_whose_selfplay_would_stop_before_the_next_training_is_refused():
    stage = Stage(template="run")

    def bounded(ahead_games):
        selfplay, training = Selfplay(stage, ahead_games=ahead_games), Training(stage, games_between=1_000)
        return change_setting("config/hex8_2p", GameConfig(stage, selfplay, training, Gate(stage)))

    cluster = given(bounded(0), bounded(1_000))
    cluster.assert_refused(bounded(999), Code.INVALID, "hex8_2p", "ahead_games")


def test_keyed_settings_are_found_by_their_key():
    cluster = given(
        define_game_config("b"),
        define_game_config("a"),
        change_setting("controller/judge", st.Controller(enabled=False)),
    )
    assert [*cluster.state.configs()["a"].stages] == ["initial", "selfplay", "training", "evaluation"]
    state = cluster.state
    assert list(state.configs()) == ["a", "b"]
    assert (state.config("a"), state.config("z")) == (state.configs()["a"], None)
    assert (state.controller("judge").enabled, state.controller("place").enabled) == (False, True)
    assert state.template("run") is None


def test_ssh_hosts_are_looked_up_by_their_gateway():
    near, far = (st.Host(gateway=name, address="10.0.0.1", user="u") for name in ("a", "b"))
    state = given(
        change_setting("host/y", near),
        change_setting("host/x", near),
        change_setting("host/z", far),
        define_game_config("a"),
    ).state
    assert list(state.hosts_of_gateway("a")) == ["x", "y"]
    assert (state.host("z"), state.host("w")) == (far, None)


def test_machines_are_found_by_name_however_long_it_is():
    long = "lambda-gh200-training-in-the-second-rack"
    cluster = given(*(change_setting(f"machine/{name}", st.Machine()) for name in (long, "a")))
    assert list(cluster.state.machines()) == ["a", long]


def test_a_machine_can_be_removed_but_the_limits_cannot():
    cluster = given(change_setting("limits", st.Limits()), level=MACHINE_INVENTORY - 1)
    cluster.assert_refused(ChangeSetting("machine/a", ""), Code.INVALID, "machine/a")
    cluster.apply_steps(RaiseFeatureLevel(SUPPORTED_FEATURE_LEVEL), change_setting("machine/a", st.Machine()))
    cluster.assert_refused(ChangeSetting("machine/a", "", expected_version=2), Code.CONFLICT, "'machine/a'")
    assert cluster.apply_steps(ChangeSetting("machine/a", "", expected_version=1, by="ann")) == {"version": 0}
    assert cluster.apply_steps(ChangeSetting("machine/a", "")) == {"version": 0}
    assert cluster.events("SettingRemoved") == ["machine/a"]
    assert (cluster.state.machines(), "machine/a" in cluster.state.settings) == ({}, False)
    cluster.assert_refused(ChangeSetting("limits", ""), Code.INVALID, "limits")
    # An older release that reads these commands from a newer release's log recognizes only the first.
    assert not undecodable_setting_error([ChangeSetting("machine/a", "")])
    assert undecodable_setting_error([ChangeSetting("template/judge", "")])


def test_a_config_change_from_a_newer_release_is_recognized_as_undecodable():
    value = define_game_config().value
    assert not undecodable_setting_error([ChangeConfig("go"), ChangeConfig("go", value)])
    newer_change = ChangeConfig("go", value.replace("{", '{"future":1,', 1))
    assert "future" in undecodable_setting_error([IdempotentCommand("r", 1, newer_change)])


def test_the_setting_of_a_controller_can_be_removed_from_feature_level_4():
    cluster = given(
        change_setting("controller/judge", st.Controller(enabled=False)), level=CONTROLLER_SETTING_REMOVAL - 1
    )
    cluster.assert_refused(ChangeSetting("controller/judge", ""), Code.INVALID, "controller/judge")
    cluster.apply_steps(RaiseFeatureLevel(SUPPORTED_FEATURE_LEVEL), ChangeSetting("controller/judge", ""))
    assert "controller/judge" not in cluster.state.settings
    assert cluster.state.controller("judge").enabled


def test_autoscaling_is_off_until_somebody_turns_it_on():
    cluster = given()
    assert not cluster.state.autoscaling.enabled
    cluster.apply_steps(change_setting("autoscaling", st.Autoscaling(enabled=True, max_nodes=5)))
    assert cluster.state.autoscaling.max_nodes == 5
    cluster.assert_refused(ChangeSetting("autoscaling", '{"min_nodes": 51}'), Code.INVALID, "min_nodes", "max_nodes")


def test_a_changed_timeout_applies_to_peers_that_are_silent_already():
    cluster = given(join_node("a")).advance_time(40_000)
    cluster.apply_steps(
        change_setting("timing", st.Timing(heartbeat_ms=1_000, suspect_after_ms=20_000, dead_after_ms=30_000))
    )
    cluster.advance_time(1_000)
    assert cluster.state.peers["a"].status == "dead"


def test_a_changed_retention_applies_to_what_is_finished_already():
    cluster = given(
        add_claimable_work("w1"), CancelWork("w1"), change_setting("retention", st.Retention(work_ms=5_000))
    ).advance_time(5_000)
    assert cluster.state.work == {}


# --- request ids ------------------------------------------------------------------------------------


def once(command, request="r1", expires=60_000) -> IdempotentCommand:
    return IdempotentCommand(request=request, expires_at_ms=expires, command=command)


def test_a_retried_request_takes_effect_once_and_is_answered_alike():
    cluster = given(add_claimable_work("w1"), add_claimable_work("w2"))
    first = cluster.apply_steps(once(ClaimWork("c1", "worker")))
    assert cluster.state.requests["r1"].kind == "work.claim"
    assert cluster.apply_steps(once(ClaimWork("c2", "worker"))) == first
    assert cluster.status("w2") == "pending"


def test_a_request_id_is_not_used_for_another_kind_of_command():
    cluster = given(add_claimable_work("w1"), once(CancelWork("w1")))
    cluster.assert_refused(once(ClaimWork("c1", "worker")), Code.CONFLICT, "'r1'", "work.cancel")


def test_a_refused_request_is_not_remembered_so_it_may_be_tried_again():
    cluster = given()
    cluster.assert_refused(once(CancelWork("w1")), Code.NOT_FOUND)
    cluster.apply_steps(add_claimable_work("w1"))
    assert cluster.apply_steps(once(CancelWork("w1"))) == "cancelled"


def test_a_request_past_its_expiry_is_refused_and_not_run():
    cluster = given(add_claimable_work("w1")).advance_time(59_000)
    cluster.assert_refused(once(CancelWork("w1"), expires=cluster.now_ms), Code.EXPIRED, "'r1'", str(cluster.now_ms))
    assert cluster.status("w1") == "pending"


def test_a_request_is_forgotten_at_its_expiry_and_refused_from_then_on():
    cluster = given(add_claimable_work("w1"), once(CancelWork("w1"))).advance_time(60_000)
    assert cluster.state.requests == {}
    cluster.assert_refused(once(CancelWork("w1")), Code.EXPIRED)


def test_the_memory_for_requests_is_bounded():
    cluster = given(change_setting("limits", st.Limits(requests=1)), add_claimable_work("w1"), once(CancelWork("w1")))
    cluster.assert_refused(once(CancelWork("w1"), "r2"), Code.LIMIT, 1)
    assert cluster.apply_steps(once(CancelWork("w1"))) == "cancelled"


def test_a_result_and_its_request_id_are_stored_atomically():
    cluster = StateMachineCluster()
    results = cluster.apply(
        once(add_claimable_work("w1")), once(add_claimable_work("w1")), once(add_claimable_work("w2"))
    )
    assert isinstance(results[0], Done)
    assert results[0] == results[1] == results[2]
    assert list(cluster.state.work) == ["w1"]


def test_a_refusal_names_the_missing_row_and_changes_nothing():
    given().assert_refused(CancelWork("w1"), Code.NOT_FOUND, "w1")


def test_a_template_that_names_exit_codes_is_written_with_all_its_fields():
    text = '{"argv":["x"],"exit_codes":{"1":"verdict","3":"user"}}'
    decoded = settings_codec.decode_setting_json("template/t", text)
    assert settings_codec.decode_setting_json("template/t", settings_codec.encode(decoded)) == decoded
    assert '"exit_codes":{"1":"verdict","3":"user"}' in settings_codec.encode(decoded)


def test_a_cluster_is_created_by_its_first_voter_configuration():
    cluster = given()
    assert not cluster.state.is_created
    cluster.apply_steps(ConfigureVoters((VoterInfo("a", "a:1"),)))
    assert cluster.state.is_created


@pytest.mark.parametrize("level", [LARGE_SETTINGS - 1, SUPPORTED_FEATURE_LEVEL])
def test_a_level_accepts_settings_up_to_its_limit(level):
    def is_accepted(length):
        command = ChangeSetting("timing", " " * length)
        return not explain_invalid_command(encode_command(command)) and required_feature_level(command) <= level

    limit = get_max_setting_chars(level)
    assert (is_accepted(limit), is_accepted(limit + 1)) == (True, False)
