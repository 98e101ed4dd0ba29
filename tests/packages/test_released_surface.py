"""The packages keep their released names, parameters, defaults and flags, even those that no other test uses.

released_surface.txt is the output of `surface.py bindings/node/index.d.ts` for version 0.7.0. Change a line there
only if every released call still works, for example because a required parameter has become optional.
"""

import sys

from installed import SOURCE, WORK, Case


class Surface(Case):
    def test_nothing_is_renamed_or_removed(self):
        declarations = WORK / "built/node_modules/sqlite-msg/bindings/node/index.d.ts"
        today = self.run_program(sys.executable, SOURCE / "tests/packages/surface.py", declarations).splitlines()
        released = (SOURCE / "tests/packages/released_surface.txt").read_text().splitlines()
        broken = [fact for fact in released if fact not in today]
        self.assertEqual(len(broken), 0, "\n".join(["These released facts no longer hold:", *broken]))
