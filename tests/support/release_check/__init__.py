"""`make release-check`: runs the checks that a commit must pass before its release."""
