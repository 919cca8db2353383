"""The work queue: admission, eligibility, checkpoints and the code version of a job."""
