"""What a test case finds in the database that an earlier case has used."""

import unittest

from harness import Case, main, support


class Reuse(Case):
    def following(self, first, decorate=lambda test: test):
        """Runs `first` as a case. Returns whether the next case gets its database, and what is in that one."""
        names, found = [], {}

        class Pair(Case):
            @decorate
            def test_1(case):
                names.append(case.database)
                first(case)

            def test_2(case):
                names.append(case.database)
                for collection in case.admin.collections(case.database):
                    self.assertEqual(case.find({"_id": {"$ne": "queue"}}, collection), [])
                    indexes = case.admin.run(case.database, {"listIndexes": collection})["cursor"]["firstBatch"]
                    found[collection] = {index["name"] for index in indexes}

        result = unittest.defaultTestLoader.loadTestsFromTestCase(Pair).run(unittest.TestResult())
        self.assertEqual(result.errors + result.failures, [])
        return names[0] == names[1], found

    def setUp(self):
        """These tests have no database of their own."""

    def test_only_the_common_indexes_stay(self):
        def use(case):
            case.db().enqueue("t", 1, group="g", key="k", recipient="r")
            case.db(options={"queue": "other"}).enqueue("t", 1)

        reused, found = self.following(use)
        self.assertTrue(reused)
        self.assertNotIn("mmsg_other", found)
        ours = {name for name in found["msg"] if name.startswith("sq_")}
        self.assertEqual(ours, {"sq_claim", "sq_topic", "sq_due", "sq_head", "sq_key"})

    def test_the_database_of_a_killed_node_is_not_used_again(self):
        self.assertEqual(self.following(lambda case: case.worker().rows("SELECT msg_enqueue('t', 1)")), (False, {}))

    def test_a_fresh_database_is_neither_old_nor_used_again(self):
        def use(case):
            self.assertEqual(case.admin.collections(case.database), [])
            case.db().enqueue("t", 1)

        self.following(lambda case: case.db().enqueue("t", 1))
        self.assertFalse(self.following(use, support.fresh_database)[0])


if __name__ == "__main__":
    main()
