-- Fan-out: every node that listens gets each broadcast once; a sender never gets its own.
-- Here the nodes share one connection; as a rule each is a process of its own.
SELECT msg_open('local', '{"sender_id":"cache-1"}');
SELECT msg_listen('cache.*');
SELECT msg_open('local', '{"sender_id":"cache-2"}');
SELECT msg_listen('cache.*');

SELECT msg_open('local', '{"sender_id":"shop"}');
INSERT INTO msg_messages(topic, value) VALUES ('cache.clear', 'product 7');
INSERT INTO msg_messages(topic, value, ttl_ms) VALUES ('cache.clear', 'product 9', '1m');
-- To one node alone:
INSERT INTO msg_messages(topic, value, recipient) VALUES ('cache.warm', 'product 7', 'cache-2');

SELECT msg_open('local', '{"sender_id":"cache-1"}');
SELECT topic, value, sender FROM msg_await('cache.*', 1000, 10);
SELECT msg_open('local', '{"sender_id":"cache-2"}');
SELECT topic, value, sender FROM msg_await('cache.*', 1000, 10);

-- Who has seen what:
SELECT topic, value, processed_by FROM msg_messages ORDER BY seq;
