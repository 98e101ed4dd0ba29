"""A node receives each broadcast once, however its patterns come and go."""

import json

from support import HOUR_MS, Case, Db, main, stores_differ, until

MANY = 100  # The local store replaces the marks of this many broadcasts by a floor.


@stores_differ
class ListeningAgain(Case):
    def setUp(self) -> None:
        super().setUp()
        self.shop, self.billing, self.sent = self.db("shop"), self.db("billing"), 0

    def send(self, count: int = MANY) -> list[int]:
        values = list(range(self.sent, self.sent + count))
        self.sent += count
        sql = "INSERT INTO msg_messages(topic, value, priority, ttl_ms) SELECT 'order.placed', value, value % 2, ?"
        self.shop.rows(sql + " FROM json_each(?)", HOUR_MS, json.dumps(values))
        return values

    def listen(self, pattern: str, *, catch_up: bool = True) -> None:
        self.billing.rows("SELECT msg_listen(?, ?)", pattern, json.dumps({"catch_up": catch_up}))

    def unlisten(self, pattern: str) -> None:
        self.assertEqual(self.billing.one("SELECT msg_unlisten(?)", pattern), 1)

    def assert_receives(self, values: list[int], db: Db | None = None) -> None:
        received: list[int] = []

        def has_all() -> bool:
            received.extend((db or self.billing).values())
            return set(values) <= set(received)

        until(has_all)
        self.assertEqual(sorted(received + (db or self.billing).values()), values)

    def test_the_same_or_another_pattern_gets_only_what_is_new(self) -> None:
        for pattern in "order.placed", "order.placed", "order.*", "/^order/", "order.placed":
            missed = self.send(3)
            self.listen(pattern)
            self.assert_receives(missed + self.send())
            self.unlisten(pattern)

    def test_a_pattern_that_stays_repeats_nothing(self) -> None:
        self.listen("order.*")
        self.assert_receives(self.send())
        self.listen("order.placed")
        self.unlisten("order.*")
        self.assert_receives(self.send(1))

    def test_a_turn_without_catching_up_neither_forgets_nor_loses(self) -> None:
        self.listen("order.placed")
        self.assert_receives(self.send())
        self.unlisten("order.placed")
        missed = self.send(3)
        self.listen("order.placed", catch_up=False)
        self.assert_receives(self.send())
        self.unlisten("order.placed")
        self.listen("order.placed")
        self.assert_receives(missed)

    def test_another_process_repeats_nothing(self) -> None:
        self.listen("order.placed")
        self.assert_receives(self.send())
        self.unlisten("order.placed")
        self.billing.close()
        [missed] = self.send(1)
        restarted = self.worker("billing")
        self.assertEqual(restarted.rows("SELECT value FROM msg_await('order.placed', '10s', 1000)"), [[missed]])


if __name__ == "__main__":
    main()
