"""The shipped templates against a real checkout (`make scripts`)."""
