"""The functions, tables, columns and settings of the released versions are still there."""
# test-labels: local-only

import support
from released import dump
from released.build import COMMITS


class Surface(support.Case):
    def test_nothing_was_removed_or_reordered(self):
        today = dump.surface(self.db())
        for release in COMMITS:
            with self.subTest(release):
                self.assertEqual([fact for fact in dump.read_lines(release, dump.SURFACE) if fact not in today], [])


if __name__ == "__main__":
    support.main()
