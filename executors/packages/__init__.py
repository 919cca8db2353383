"""The Python environments of projects. docs/internals/environments.md explains the design."""
