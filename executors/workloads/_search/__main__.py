"""Compiles and caches the search before a job needs it. Exits with code 1 if Numba cannot compile it."""

from executors.workloads._search.machine_code import is_compiled

if __name__ == "__main__":
    raise SystemExit(0 if is_compiled() else 1)
