"""A program written against 0.5.0: runs a command, lists configs and tests, and deletes a template."""

import sys

from ringrift_cluster.client import Client, NewCommand, NotFound, PlayerTestFilter

with Client(sys.argv[1]) as cluster:
    command = NewCommand(argv=("true",), work_id="check-1")
    assert not cluster.run_command(command).repeat
    assert cluster.run_command(command).repeat
    assert cluster.command_status("check-1").argv == ("true",)

    assert cluster.configs().configs == []
    assert not cluster.tests(PlayerTestFilter()).tests
    try:
        cluster.config_pause("unknown_2p", "maintenance")
    except NotFound:
        pass
    else:
        raise AssertionError("an unknown config was paused")

    cluster.change_setting("template/unused", {"argv": ["true"]})
    preview = cluster.delete_template("unused", dry_run=True)
    assert not preview.deleted
    assert cluster.delete_template("unused", confirmation=preview.confirmation).deleted
