"""Calls on an application's connection: loading, sending, receiving and reading results."""
