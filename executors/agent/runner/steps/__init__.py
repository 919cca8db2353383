"""What happens to a job before and after its program: a concern a file. `agent.runner.job_runner` has the order."""
