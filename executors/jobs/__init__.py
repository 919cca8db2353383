"""The definition of a job on a node: template, environment, directory, logs and checkpoint archive."""
