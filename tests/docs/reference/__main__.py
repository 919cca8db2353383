"""Writes the generated reference pages and the shipped systemd unit."""

from ringrift_cluster.fleet.systemd_unit import render_manual_unit
from tests.docs.reference import DIRECTORY, PAGES, render

for name in PAGES:
    (DIRECTORY / name).write_text(render(name), encoding="utf-8")
(DIRECTORY.parents[1] / "deploy" / "ringrift-node.service").write_text(render_manual_unit(), encoding="utf-8")
