"""Tests each guarantee about jobs and files against each kind of work."""
