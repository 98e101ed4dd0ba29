"""A node of version 0.3.0 and a new one share a queue on every layout.

The gate runs each file named test_released_*, and has no time for all of these cases.
"""
# test-labels: slow

import support
import test_released_nodes


class EveryLayout(test_released_nodes.MixedVersionsWithWorkflows):
    skipped_layouts = ()


if __name__ == "__main__":
    support.main()
