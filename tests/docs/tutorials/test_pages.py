"""The tutorial runner finds the commands of a page, and notices output that differs from the page."""

from __future__ import annotations

import pytest

from tests.docs.tutorials.pages import Step, find_missing_lines, map_shown_ids, read_sections, read_steps

PAGE = """
## First

1. A step:

    ```sh
    cat > file <<END
    $ text
    END
    ls \\
        file
    ```

```toml
key = 1
```

## Second

```console
$ play
your move: c3
you won
$ false
$ echo $?
1
^C
stopped
```
"""


def test_commands_are_read_with_their_continuation_lines_and_output() -> None:
    steps = read_steps(PAGE)
    assert steps == [
        Step("cat > file <<END\n$ text\nEND"),
        Step("ls \\\n    file"),
        Step("play", ["your move: c3", "you won"]),
        Step("false", exit_code=1),
        Step("^C", ["stopped"]),
    ]
    assert steps[2].typed_lines == ["c3"]
    assert read_steps(read_sections(PAGE, ["Second"])) == steps[2:]


@pytest.mark.parametrize(
    ("shown_line", "output", "matches"),
    [
        ("g2   815  champion", "header\ng11 1020 champion", True),
        ("g2   815  champion", "g0 400 champion", False),
        ("g2   815  champion", "g2 815 former", False),
        ("test passed", "test passed twice", False),
        ("test passed ...", "test passed twice", True),
        ("test passed ...", "test failed twice", False),
        ("1 . x o", "", True),
    ],
)
def test_only_numbers_and_omitted_text_may_differ(shown_line: str, output: str, matches: bool) -> None:
    assert find_missing_lines([shown_line], output) == ([] if matches else [shown_line])


def test_a_shown_id_is_mapped_to_the_real_id() -> None:
    assert map_shown_ids(["2 failed: see `train-12ab34`"], "3 failed: see `train-9f`") == {"train-12ab34": "train-9f"}
