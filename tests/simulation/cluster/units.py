"""Units of size and of virtual time."""

MIB = 2**20
GIB = 2**30
MINUTE_MS = 60_000
HOUR_MS = 60 * MINUTE_MS
#: Virtual time between two rounds of heartbeats and controller passes.
STEP_MS = 30_000
#: Part of every secret value in a scenario.
SECRET_MARK = "s3cret"
