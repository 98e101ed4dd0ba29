"""An index that a user adds to the messages refuses a send at once."""
from harness import Background, Case, clock, main, support


@support.fresh_database
class UniqueIndex(Case):
    def test_a_send_that_violates_it_is_told_the_index_and_is_not_retried(self):
        index = {"key": {"value": 1}, "name": "once", "unique": True}
        self.admin.run(self.database, {"createIndexes": "msg", "indexes": [index]})
        node = self.db("n", {"outbox": False})
        node.enqueue("work", "a", group="g")
        for options in {}, {"group": "h"}, {"key": "k"}:
            with clock.paused():  # A send that is retried would never time out.
                second = Background(lambda how=options: node.enqueue("work", "a", **how))
                self.assertFails("index: once", second.result)
        self.assertEqual(len(self.find()), 1)


if __name__ == "__main__":
    main()
