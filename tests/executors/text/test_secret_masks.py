"""Which values count as secrets, and how messages are masked."""

from __future__ import annotations

import pytest

from executors.text.secret_masks import find_secrets, mask_message

KEY = "9f3b1c7e5a2d4086b7c1e9f04d6a8b35"
SECRETS = {KEY: "HF_TOKEN"}


@pytest.mark.parametrize(
    "name",
    ["HF_TOKEN", "WANDB_API_KEY", "AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY", "PGPASSWORD", "db_pass", "API_KEY_2"],
)
def test_a_name_marks_its_value_as_a_key(name: str) -> None:
    assert find_secrets({name: KEY}) == {KEY: name}


@pytest.mark.parametrize("name", ["SLACK_WEBHOOK_URL", "AZURE_STORAGE_CONNECTION_STRING", "MYSQL_PWD"])
def test_an_address_that_grants_access_is_a_secret(name: str) -> None:
    address = f"https://hooks.example/services/{KEY}"
    assert find_secrets({name: address}) == {address: name}


@pytest.mark.parametrize("name", ["HF_TOKEN_WRITE", "OPENAI_API_KEY_PROD", "AWS_BEARER_TOKEN_BEDROCK", "SECRET_PROD"])
def test_a_name_that_continues_after_the_word_marks_a_key_but_no_common_value(name: str) -> None:
    assert find_secrets({name: KEY}) == {KEY: name}
    assert find_secrets({name: "disabled"}) == {}


def test_a_token_in_place_of_the_user_of_a_url_is_a_secret() -> None:
    token = "0123456789abcdef0123"
    for user in (token, f"{token}:", f"{token}:x"):
        assert find_secrets({"PIP_INDEX_URL": f"https://{user}@example.com/simple"}) == {token: "PIP_INDEX_URL"}
    assert find_secrets({"REMOTE": "ssh://deployment@example.com/a-long-name-of-a-project@main"}) == {}


@pytest.mark.parametrize("name", ["MAX_TOKENS", "SSH_AUTH_SOCK", "PASSWORD_STORE_DIR", "MONKEY", "GIT_COMMIT", "PATH"])
def test_another_name_marks_a_key_only_in_the_file_of_secrets(name: str) -> None:
    assert find_secrets({name: KEY}) == {}
    assert find_secrets({name: KEY}, are_all_secret=True) == {KEY: name}


@pytest.mark.parametrize(
    "value", ["", "1", "a-b-c", " " * 20, "disabled", "127.0.0.1", "2.5e-0004", "/data/Models/cache2", "~/.ssh/id_rsa"]
)
def test_a_short_or_common_value_is_no_secret(value: str) -> None:
    assert find_secrets({"SETTING": value}, are_all_secret=True) == {}


@pytest.mark.parametrize("value", ["swordfish", "12345678", "/aB3dE5gH7jK9mN1pQ+rS2tU4vW6xY8zA0bC/dEf"])
def test_a_key_can_look_like_a_word_or_a_path(value: str) -> None:
    assert find_secrets({"DB_PASSWORD": value}) == {value: "DB_PASSWORD"}


def test_each_line_of_a_value_and_the_password_of_a_url_are_secrets() -> None:
    variables = {
        "DEPLOY_KEY": f"{KEY}\r\n  second-line\n==",
        "PIP_INDEX_URL": "https://me:pass-word@example.com/simple",
    }
    assert find_secrets(variables) == {KEY: "DEPLOY_KEY", "second-line": "DEPLOY_KEY", "pass-word": "PIP_INDEX_URL"}


def test_a_secret_that_contains_another_is_masked_whole() -> None:
    assert mask_message(f"x{KEY}-abc, {KEY}y", SECRETS | {f"{KEY}-abc": "LONG"}) == "x$LONG, $HF_TOKENy"


@pytest.mark.parametrize("quotation", ["{}", "exit code 1: {}\nnext", "in the line '{}'; change it"])
def test_a_secret_that_a_quotation_has_cut_is_masked(quotation: str) -> None:
    for size in range(9, len(KEY) + 1):
        for part in (KEY[:size], KEY[-size:]):
            assert mask_message(quotation.format(part), SECRETS) == quotation.format("$HF_TOKEN")


def test_text_that_only_begins_like_a_secret_stays() -> None:
    secrets = {"postgres://db.example.com/runs": "DATABASE", "https://hooks.example.com/a1b2": "HOOK"}
    message = "postgres has failed; see https://hooks.example.org/help"
    assert mask_message(message, secrets) == message


def test_a_message_never_grows() -> None:
    assert len(mask_message("pass-word", {"pass-word": "A_VERY_LONG_NAME_OF_A_KEY"})) == len("pass-word")
