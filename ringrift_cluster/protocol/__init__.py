"""The request, query and response types of the API, one module per resource. The client library also uses them."""
