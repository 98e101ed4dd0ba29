"""Runs test_released_nodes.py on the layouts dual and multi.

The gate runs each file named test_released_*, and has no time for these layouts.
"""
# test-labels: slow

import support
import test_released_nodes


def load_tests(loader, _tests, _pattern):
    return loader.loadTestsFromModule(test_released_nodes)


if __name__ == "__main__":
    if support.LAYOUT in ("dual", "multi"):
        support.main()
    else:
        print("test_released_nodes.py covers this store.")
