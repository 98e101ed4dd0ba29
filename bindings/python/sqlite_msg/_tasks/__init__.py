"""Registered functions whose calls are jobs."""
