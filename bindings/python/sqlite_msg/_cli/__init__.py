"""The subcommands of `sqlite-msg`. _command.py lists them."""


class UsageError(Exception):
    """A mistake that one sentence explains better than a traceback."""
