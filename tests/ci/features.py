"""features.py FEATURE extension|packages: prints which tests belong to a feature.

For the extension this is a pattern for `ctest -R`, and for the packages a value for MSG_PACKAGE_TESTS.
"""

import re
import sys
from collections import defaultdict
from pathlib import Path

TESTS = Path(__file__).resolve().parents[1]
PREFIXES = {"hosts": "(hosts[.]|mongo[.](hosts|dual|multi)_)", "mongo": "mongo[.](dual_|multi_)?"}


def features():
    """Returns the tests of each feature: those in its folders, and those that features.txt adds."""
    found = defaultdict(list)
    for path in sorted(TESTS.glob("hosts/*/test_*")):
        found[path.parent.name].append("hosts." + path.stem.removeprefix("test_"))
    for path in sorted(TESTS.glob("packages/*/test_*.py")):
        found[path.parent.name].append("packages." + path.stem)
    for feature, names in re.findall(r"^(\w+):([^#\n]*)", (TESTS / "features.txt").read_text("utf-8"), re.M):
        found[feature] += names.split()
    return found


def ctest_pattern(names):
    """Returns a pattern for these tests of the extension, and for their further runs on MongoDB."""
    stems = defaultdict(list)
    for name in names:
        folder, _, stem = name.partition(".")
        stems[folder].append(stem.replace("*", ".*"))
    return "|".join(f"^{PREFIXES.get(folder, folder + '[.]')}({'|'.join(each)})$" for folder, each in stems.items())


def main():
    feature, layer = sys.argv[1:]
    known = features()
    if feature not in known:
        sys.exit(f"'{feature}' is not a feature. Choose one of these: {' '.join(sorted(known))}.")
    packages = [name for name in known[feature] if name.startswith("packages.")]
    if layer == "packages":
        print(*(name.removeprefix("packages.") for name in packages))
    else:
        print(ctest_pattern(name for name in known[feature] if name not in packages))


if __name__ == "__main__":
    main()
