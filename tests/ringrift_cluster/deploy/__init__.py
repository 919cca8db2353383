"""Tests of the shipped deployment files."""
