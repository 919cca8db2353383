"""Measures how soon real nodes with the default timeouts continue their work after the loss of a machine."""
