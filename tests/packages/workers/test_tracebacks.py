"""What the Python workers store of a long traceback."""

import unittest

from sqlite_msg._work.reasons import detail_of


class Tracebacks(unittest.TestCase):
    def test_long_messages_leave_the_first_cause_and_the_last_error_with_its_frame(self):
        cause = KeyError("first")
        for kind in [OSError] * 10 + [ValueError]:
            try:
                raise kind("start" + "x\n" * 50_000 + "end") from cause
            except kind as error:
                cause = error
        detail = detail_of(cause)
        self.assertRegex(detail, r"(?s)^KeyError: 'first'.*from cause\n[ ^\n]*ValueError: start.*end\n$")
        self.assertLess(len(detail), 30_100)
