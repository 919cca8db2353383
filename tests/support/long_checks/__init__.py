"""`make long-checks`: runs the checks that are too slow for `make test`."""
