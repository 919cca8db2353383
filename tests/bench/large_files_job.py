"""The job of the benchmark `large_files`: python large_files_job.py output|directory|checkpoint|input SOURCE

The job links the source file instead of writing it, so that the benchmark measures only the node's use of the disk.
"""

from __future__ import annotations

import json
import os
import sys
import time
from pathlib import Path


def main() -> None:
    mode, source = sys.argv[1:]
    job_dir = Path(os.environ["RINGRIFT_JOB_DIR"])
    outputs = []
    if mode == "checkpoint":
        os.link(source, job_dir / "checkpoint/weights")
        time.sleep(3600)  # The benchmark stops the cluster when its checkpoint is replicated.
    elif mode != "input":
        target = job_dir / ("out/result/weights" if mode == "directory" else "out/result")
        target.parent.mkdir(exist_ok=True)
        os.link(source, target)
        outputs.append({"path": "result", "kind": "file"})
    (job_dir / "result.json").write_text(json.dumps({"outputs": outputs, "counts": {"files": 1}}))


if __name__ == "__main__":
    main()
