"""One of several search processes of a self-play job. `selfplay` starts it, and it never imports torch.

Its arguments are its index, the number of processes, the two descriptors of its channel, and the job's command line.
"""

from __future__ import annotations

import os
import socket
from collections.abc import Sequence

from executors.workloads import games, selfplay
from executors.workloads.contract import EXIT_OK, Job, StopSignal, WorkloadError, run
from executors.workloads.shared_network import Channel, ChannelClosedError, RemoteNetwork


def main(arguments: Sequence[str], stop: StopSignal) -> int:
    """Play this process's share of the games with the job's network, and write its shards."""
    index, processes, socket_descriptor, memory_descriptor = map(int, arguments[:4])
    args = selfplay.parser().parse_args(arguments[4:])
    game = games.load(args.config, args.openspiel)
    share = selfplay.Share(index, processes)
    out_dir = Job.locate(args.job_dir).out
    # The original descriptor stays open until this process has exited. The main process waits for that exit as soon as
    # the channel closes, and serves no other process in the meantime.
    with socket.socket(fileno=os.dup(socket_descriptor)) as connection:
        channel = Channel(game, connection, memory_descriptor)
        seating = selfplay.seat(selfplay.choose_engine_name(args), game, RemoteNetwork(channel), args, share)
        try:
            for report in selfplay.play_share(game, seating, args, share, out_dir, stop):
                channel.send_message(report)
        except ChannelClosedError:
            raise WorkloadError(f"Search process {index} exits, because the job's main process has ended.") from None
    return EXIT_OK


if __name__ == "__main__":
    run(main)
