"""Runs the KataGo example; see `make test-katago`."""
