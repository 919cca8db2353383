"""Tests with real outside software, such as KataGo, Slurm and other Python versions."""
