"""The steps that run before and after a job's process. `agent.runner.job_runner` defines their order."""
