"""The help of `serve` lists its options under headings."""

from __future__ import annotations

import click

from ringrift_cluster.cli.commands.serve import OPTION_GROUPS, app


def test_every_visible_option_is_listed_once_under_a_heading() -> None:
    context = click.Context(app, info_name="serve")
    options = [option for option in app.params if option.get_help_record(context)]
    grouped_names = [name for names in OPTION_GROUPS.values() for name in names]
    assert sorted(grouped_names) == sorted(str(option.name) for option in options)
    help_lines = app.get_help(context).splitlines()
    assert {f"{heading}:" for heading in OPTION_GROUPS} <= set(help_lines)
    listed_flags = [line.split()[0].rstrip(",") for line in help_lines if line.startswith("  --")]
    assert sorted(flag for flag in listed_flags if flag != "--help") == sorted(option.opts[0] for option in options)
