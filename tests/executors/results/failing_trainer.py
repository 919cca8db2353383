"""A trainer that fails as its first argument says. With several workers, the last one fails and the others go on.

An OOM kill is simulated: the process raises the counter in the file that OOM_COUNTER names, and sends itself SIGKILL.
"""

import os
import signal
import sys
from pathlib import Path

ERRORS = {
    "error": KeyError("hex9"),
    "cuda-oom": RuntimeError("CUDA out of memory. Tried to allocate 2.00 GiB."),
    "cuda-ecc": RuntimeError("CUDA error: uncorrectable ECC error encountered"),
}


def fail(failure):
    if "oom-kill" in failure:
        Path(os.environ["OOM_COUNTER"]).write_text("oom_kill 8\n")
    if failure == "error-beside-oom-kill":
        raise ERRORS["error"]
    if failure in ERRORS:
        raise ERRORS[failure]
    if failure == "exit-3":
        sys.exit(3)
    os.kill(os.getpid(), signal.SIGKILL if failure == "oom-kill" else signal.Signals[failure])
    signal.pause()


class FailingDataset:
    def __len__(self):
        return 4

    def __getitem__(self, index):
        fail(sys.argv[1])


def main():
    is_last_worker = int(os.environ.get("RANK", "0")) == int(os.environ.get("WORLD_SIZE", "1")) - 1
    if "--connect" in sys.argv:
        from torch import distributed

        distributed.init_process_group("gloo")
        distributed.barrier()
        if not is_last_worker:
            if "--record" in sys.argv:
                # torchrun crashes if it terminates a worker that is just writing its error file.
                signal.signal(signal.SIGTERM, signal.SIG_IGN)
            distributed.barrier()
    if not is_last_worker:
        signal.pause()
    os.write(1, b"step 1\n")
    if "--loader" in sys.argv:
        from torch.utils.data import DataLoader

        list(DataLoader(FailingDataset(), num_workers=1))
    fail(sys.argv[1])


if __name__ == "__main__":
    if "--record" in sys.argv:
        from torch.distributed.elastic.multiprocessing.errors import record

        main = record(main)
    main()
