"""The shipped templates against a real checkout (`make test-ringrift`)."""
