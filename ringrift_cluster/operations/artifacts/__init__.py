"""The rules and views of the operations on artifacts and game files."""
