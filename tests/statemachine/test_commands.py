"""The wire format: which commands may enter the Raft log."""

from __future__ import annotations

import re
from itertools import product
from typing import get_args

import msgspec
import pytest

from statemachine.commands import (
    AttributedCommand,
    Effect,
    IdempotentCommand,
    SignedCommand,
    ValidatedCommandBytes,
    decode_command,
    encode_command,
    explain_invalid_command,
    required_feature_level,
)
from statemachine.commands.base import MAX_COMMAND_BYTES
from statemachine.commands.gauntlets import StartGauntlet
from statemachine.commands.jobs import CompleteJob, FailJob, ReportJob
from statemachine.commands.work import AddWork
from statemachine.entries import ENTRY_FORMAT, decode_entry, encode_entry
from statemachine.errors import Code
from statemachine.machine import HANDLERS
from statemachine.settings import codec as settings_codec
from statemachine.types import NAME, Evidence, MatchResult, Output, Tally, is_valid_id
from tests.support.state_machine import StateMachineCluster, add_work, claim_work, digest_of, given, join_node


def refused_at_the_door(command: object, *words: str) -> None:
    with pytest.raises(msgspec.ValidationError) as caught:
        decode_command(encode_command(command))  # type: ignore[arg-type]
    for word in words:
        assert word in str(caught.value)


def test_a_command_survives_its_wire_form():
    for command in (
        add_work("w1", params={"a": "1"}),
        join_node("a", gpus=2),
        IdempotentCommand("r1", 10, claim_work("c1")),
    ):
        assert decode_command(encode_command(command)) == command


def test_a_command_needs_its_feature_level_in_whatever_it_is_wrapped(monkeypatch):
    monkeypatch.setattr(type(add_work("w1")), "required_level", 7)
    assert (
        required_feature_level(SignedCommand("ops", IdempotentCommand("r1", 10, add_work("w1"))))
        == required_feature_level(add_work("w1"))
        == 7
    )
    assert required_feature_level(IdempotentCommand("r1", 10, claim_work("c1"))) == 1


def test_every_command_has_exactly_one_transition():
    assert set(HANDLERS) == {*get_args(Effect), IdempotentCommand, SignedCommand, AttributedCommand}


def test_an_entry_is_spliced_from_encoded_commands_without_touching_them():
    commands = [add_work("w1"), claim_work("c1")]
    entry = decode_entry(encode_entry(7, 1_500, [encode_command(c) for c in commands]))
    assert (entry.format, entry.clock_term, entry.elapsed_ms) == (ENTRY_FORMAT, 7, 1_500)
    assert entry.commands == commands


def test_a_name_with_a_trailing_newline_is_invalid():
    given(add_work("w0")).assert_refused(add_work("w1\n"), Code.INVALID)
    refused_at_the_door(join_node("a\n"), "$.peer")
    refused_at_the_door(CompleteJob("j", 1, outputs=(Output("f", digest_of("x") + "\n", 1, "games"),)), "digest")


@pytest.mark.parametrize("name", [" ", "../x y", "-leading", "tab\there", "naïve"])
def test_names_are_plain(name: str):
    refused_at_the_door(join_node(name), "$.peer")
    for bad in (add_work(name), add_work("w1", name)):
        given(add_work("w0")).assert_refused(bad, Code.INVALID, repr(name))


@pytest.mark.parametrize("name", ["", "x" * 129])
def test_names_are_neither_empty_nor_long(name: str):
    refused_at_the_door(join_node(name), "$.peer")
    refused_at_the_door(add_work("w1", name), "$.work_type")


def test_the_fast_check_and_the_pattern_agree_on_names():
    characters = [*map(chr, range(256)), "\u0661", "\u212a", "\u2028", "\U0001f600"]
    names = [form.format(character) for form, character in product(("{}", "{}a", "a{}", "a{}a"), characters)]
    names += map("".join, product("aZ0.-\n é", repeat=3))
    assert [name for name in names if is_valid_id(name) != bool(re.search(NAME, name))] == []


def test_the_jobs_and_matches_of_the_longest_work_id_can_still_be_named():
    longest = "w" * 96
    refused_at_the_door(add_work(longest + "w"), "$.work")
    cluster = given(add_work(longest, "evaluation"), claim_work("c1"))
    job = cluster.job(longest)
    assert cluster.apply_steps(ReportJob(job.job, job.fence, "running")) == "run"
    played = MatchResult("m", "n", (Tally(1, 1, 2, 0, 0),))
    assert cluster.apply_steps(CompleteJob(job.job, job.fence, match=played)) == {"published": True}
    (match,) = cluster.state.matches
    assert len(match) <= 128


def test_the_evaluations_of_the_longest_gauntlet_id_can_still_be_named():
    longest = StartGauntlet("g" * 80, "square8_2p", digest_of("m"), "random")
    assert decode_command(encode_command(longest)) == longest
    refused_at_the_door(StartGauntlet("g" * 81, "square8_2p", digest_of("m"), "random"), "$.gauntlet")
    evaluation = add_work(f"{longest.gauntlet}-{10**14}", "evaluation", gauntlet=longest.gauntlet)
    assert decode_command(encode_command(evaluation)) == evaluation


def test_an_error_without_a_text_is_refused():
    refused_at_the_door(FailJob("j", 1, "user", ""), "$.error")


def test_unknown_fields_and_unknown_kinds_are_refused():
    with pytest.raises(msgspec.ValidationError, match="unknown field"):
        decode_command(msgspec.msgpack.encode({"kind": "cluster.pause", "paused": True, "for_ms": 5}))
    with pytest.raises(msgspec.ValidationError, match="Invalid value"):
        decode_command(msgspec.msgpack.encode({"kind": "leader.force", "node": "a"}))


def test_a_request_id_cannot_wrap_another_request_id():
    nested = msgspec.msgpack.encode(
        {
            "kind": "once",
            "request": "a",
            "expires_at_ms": 1,
            "command": msgspec.to_builtins(IdempotentCommand("b", 1, add_work("w"))),
        }
    )
    with pytest.raises(msgspec.ValidationError):
        decode_command(nested)


def test_counts_are_small_enough_that_their_sums_stay_integers_of_the_wire():
    refused_at_the_door(CompleteJob("j", 1, counts={"games": 2**40 + 1}), "$.counts")
    cluster = StateMachineCluster()
    for n in range(3):
        cluster.apply_steps(add_work(f"w{n}"), claim_work(f"c{n}"))
        job = cluster.job(f"w{n}")
        cluster.apply_steps(CompleteJob(job.job, job.fence, counts={"games": 2**40, "positions": 2**40}))
    assert cluster.state.totals["square8_2p"].games == 3 * 2**40


def test_bounds_of_a_test_are_elo_that_a_float_can_hold():
    refused_at_the_door(StartGauntlet("g", "c", digest_of("m"), "random", elo1=10**9), "$.elo1")


def test_a_command_says_its_kind_on_the_wire_and_omits_defaults():
    plain = msgspec.msgpack.decode(encode_command(AddWork("w1", "selfplay")))
    assert plain == {"kind": "work.add", "work": "w1", "work_type": "selfplay"}


def test_a_tally_counts_its_games():
    assert Tally(1, 1, 3, 2, 1).games == 6


def test_evidence_defaults_to_nothing_at_all():
    assert msgspec.to_builtins(Evidence("initial")) == {"kind": "initial"}


def test_text_that_is_not_utf8_is_a_decode_error_like_any_other():
    broken = encode_command(add_work("w1")).replace(b"w1", b"w\xff")
    with pytest.raises(msgspec.DecodeError, match="UTF-8"):
        decode_command(broken)
    with pytest.raises(msgspec.DecodeError, match="UTF-8"):
        decode_entry(encode_entry(1, 0, [broken]))


DEEP_COMMAND = b"\x82\xa1x" + b"\x91" * 1_000_000 + b"\xc0"


@pytest.mark.parametrize("decode", [decode_command, decode_entry])
def test_nesting_without_end_is_a_decode_error_like_any_other(decode):
    with pytest.raises(msgspec.DecodeError):
        decode(DEEP_COMMAND if decode is decode_command else encode_entry(1, 0, [DEEP_COMMAND]))


def test_a_setting_that_nests_too_deeply_is_refused_on_every_replica_alike():
    deep = '{"x":' + "[" * settings_codec.MAX_DEPTH + "]" * settings_codec.MAX_DEPTH + "}"
    with pytest.raises(ValueError, match=rf"\b{settings_codec.MAX_DEPTH}\b"):
        settings_codec.decode_setting_json("timing", deep)
    with pytest.raises(ValueError, match="`x`"):
        settings_codec.decode_setting_json("timing", '{"x":' + "[" * 9 + "]" * 9 + "}")


def test_a_command_that_the_log_would_not_take_is_found_before_it_is_sent():
    assert explain_invalid_command(encode_command(CompleteJob("j", 1, counts={"games": 1}))) == ""
    assert "counts" in explain_invalid_command(
        encode_command(CompleteJob("j", 1, counts={str(i): 1 for i in range(65)}))
    )
    assert str(MAX_COMMAND_BYTES) in explain_invalid_command(
        encode_command(CompleteJob("j", 1, metrics={str(i): "x" * 4000 for i in range(100)}))
    )


def test_a_checked_command_is_its_bytes_and_what_the_log_decodes_from_them():
    command = AddWork("w1", "task", params={"a": "b"})
    checked = ValidatedCommandBytes(encode_command(command))
    assert checked == encode_command(command)
    assert checked.command == command
    assert encode_entry(1, 0, [checked]) == encode_entry(1, 0, [bytes(checked)])
    with pytest.raises(msgspec.ValidationError, match="work"):
        ValidatedCommandBytes(encode_command(AddWork("", "task")))
