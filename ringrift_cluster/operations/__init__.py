"""The rules of the API's operations, by domain: pure functions from the state and a request to commands or a view."""
