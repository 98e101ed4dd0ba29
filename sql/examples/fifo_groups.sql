-- FIFO groups: within a group one at a time and in order; other groups go on.
INSERT INTO msg_jobs(topic, value, "group") VALUES ('account', 'open', 'A');
INSERT INTO msg_jobs(topic, value, "group") VALUES ('account', 'deposit 10', 'A');
INSERT INTO msg_jobs(topic, value, "group") VALUES ('account', 'open', 'B');

-- A batch holds one message of a group.
CREATE TEMP TABLE first AS SELECT id, token, "group", value FROM msg_claim('account', 10);
SELECT "group", value FROM first;
SELECT "group", value, state FROM msg_messages ORDER BY seq;
SELECT count(*) AS "claimable now" FROM msg_claim('account', 10);

-- Settling the head lets the next one go.
INSERT INTO msg_acks(id, token) SELECT id, token FROM first WHERE "group" = 'A';
SELECT "group", value FROM msg_claim('account', 10);
