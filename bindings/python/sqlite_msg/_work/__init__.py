"""The worker, which runs a handler for each job on the engine's worker protocol."""
