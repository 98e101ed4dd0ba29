"""Running workers in processes that a supervisor starts, replaces and kills."""
