"""The same as test_dependencies_kill.py, with 10,000 members."""

# test-labels: slow one-layout
import support
import test_dependencies_kill


class Kill(test_dependencies_kill.Kill):
    members, kills, patience_s = 10000, 30, 300


if __name__ == "__main__":
    support.main()
