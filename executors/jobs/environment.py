"""Builds the environment variables of a job's process."""

from __future__ import annotations

import os
import sys
from collections.abc import Mapping
from pathlib import Path

from executors.machine.pip_settings import REDIRECTING_VARIABLES
from statemachine.schema.jobs import Job
from statemachine.work.eligibility import needs_whole_gpu

#: Variables that limit the thread count of numerical libraries.
THREAD_LIMIT_VARIABLES = (
    "OMP_NUM_THREADS",
    "MKL_NUM_THREADS",
    "OPENBLAS_NUM_THREADS",
    "NUMEXPR_NUM_THREADS",
    "VECLIB_MAXIMUM_THREADS",
)
#: Without these variables, JAX and TensorFlow claim most of a GPU's memory when they start.
SHARED_GPU_VARIABLES = {"XLA_PYTHON_CLIENT_PREALLOCATE": "false", "TF_FORCE_GPU_ALLOW_GROWTH": "true"}
#: A template sets this variable to the path of an interpreter to activate that interpreter's environment.
PYTHON_VARIABLE = "RINGRIFT_PYTHON"
#: A node sets this variable to the names of the variables that hold its own credentials, separated by spaces.
WITHHELD_VARIABLE = "RINGRIFT_WITHHELD_VARIABLES"
#: Keys that can destroy a rented machine. Vast.ai and RunPod set the first two in every container.
RENTAL_PLATFORM_KEYS = ("CONTAINER_API_KEY", "RUNPOD_API_KEY", "VAST_API_KEY")
#: The trials of `projects add` also run on macOS.
LOOPBACK_INTERFACE = "lo0" if sys.platform == "darwin" else "lo"


def select_inherited_variables(node_variables: Mapping[str, str]) -> dict[str, str]:
    """Return the variables of a node that its jobs and builds inherit.

    These are all except its settings, its credentials, and those that would point an installer at its environment.
    """
    withheld_names = {*node_variables.get(WITHHELD_VARIABLE, "").split(), *RENTAL_PLATFORM_KEYS, *REDIRECTING_VARIABLES}
    return {
        name: value
        for name, value in node_variables.items()
        if not name.startswith("RINGRIFT_") and name not in withheld_names
    }


def build_python_activation_variables(python: Path, search_path: str) -> dict[str, str]:
    """Return the variables that activate the environment of an interpreter."""
    if not python.is_absolute():
        return {}
    variables = {"PATH": f"{python.parent}{os.pathsep}{search_path}"}
    for name, marker in (("VIRTUAL_ENV", "pyvenv.cfg"), ("CONDA_PREFIX", "conda-meta")):
        if os.path.exists(python.parent.parent / marker):  # noqa: PTH110 - Path.exists raises if access is denied
            variables[name] = str(python.parent.parent)
    return variables


def build_private_dir_env_variables(job_dir: Path) -> dict[str, str]:
    """Return the variables that point to the job's private home, temporary and XDG directories."""
    home = job_dir / "home"
    return {
        "HOME": str(home),
        "TMPDIR": str(job_dir / "tmp"),
        "XDG_CACHE_HOME": str(home / ".cache"),
        "XDG_CONFIG_HOME": str(home / ".config"),
        "XDG_DATA_HOME": str(home / ".local/share"),
        "XDG_STATE_HOME": str(home / ".local/state"),
    }


def build_interface_env_variables(interface: str) -> dict[str, str]:
    """Return the variables that keep Gloo and NCCL on one interface. Without `=`, NCCL would match a name prefix."""
    return {"GLOO_SOCKET_IFNAME": interface, "NCCL_SOCKET_IFNAME": f"={interface}"}


def build_job_environment(
    job: Job, job_dir: Path, inherited: Mapping[str, str], variables: Mapping[str, str], *, private: bool
) -> dict[str, str]:
    """Build a job's environment from `inherited`, then the template's `variables`, then job-specific variables."""
    threads = str(max(job.needs.cpu_slots, 1))
    env = select_inherited_variables(inherited)
    env |= dict.fromkeys(THREAD_LIMIT_VARIABLES, threads) | {"PYTHONUNBUFFERED": "1"}
    if job.gpus and not needs_whole_gpu(job.work_type, job.needs):
        env = SHARED_GPU_VARIABLES | env
    if not job.gang:
        # PET_LOCAL_ADDR is the default of torchrun's --local-addr, which is otherwise the machine's network name.
        env |= build_interface_env_variables(LOOPBACK_INTERFACE) | {"PET_LOCAL_ADDR": "127.0.0.1"}
    if private:
        env |= build_private_dir_env_variables(job_dir)
    env |= variables
    if python := variables.get(PYTHON_VARIABLE):
        activation = build_python_activation_variables(Path(python), env.get("PATH", os.defpath))
        env |= {name: value for name, value in activation.items() if name == "PATH" or name not in variables}
    env |= {
        "RINGRIFT_JOB_DIR": str(job_dir),
        "RINGRIFT_SPEC": str(job_dir / "spec.json"),
        "RINGRIFT_JOB_ID": job.job,
        "RINGRIFT_FENCE": str(job.fence),
        "CUDA_VISIBLE_DEVICES": ",".join(job.gpus),
    }
    if job.gang:
        env |= {"MASTER_ADDR": job.gang.address, "MASTER_PORT": str(job.gang.port), "NODE_RANK": str(job.gang.rank)}
    return env
