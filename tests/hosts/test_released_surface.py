"""The functions, tables, columns and settings of the released version are still there."""
# test-labels: local-only

import support
from released import dump


class Surface(support.Case):
    def test_nothing_was_removed_or_reordered(self):
        today = dump.surface(self.db())
        self.assertEqual([fact for fact in dump.read_lines(dump.SURFACE) if fact not in today], [])


if __name__ == "__main__":
    support.main()
