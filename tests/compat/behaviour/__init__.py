"""Runs the scripts of earlier releases, and compares their exit codes and effects with recordings."""
