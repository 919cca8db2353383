"""The command runner that the CLI tests share."""

from __future__ import annotations

from click.testing import CliRunner

runner = CliRunner()
