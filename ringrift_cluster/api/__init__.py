"""The HTTP API of a node. `routes/` has one module per resource, and `app.py` assembles them into one application.

Routes are declared with FastAPI's decorators. `routing.py` explains how to write a route; `routes/models.py` is a
short example.
"""
