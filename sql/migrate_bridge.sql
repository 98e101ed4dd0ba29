-- migrate_bridge.sql: moves a queue while both sides are live. One reading is one pass; it is read again and again:
--
--   $ { echo ".load build/msg
--   SELECT msg_open('env:NEW', '{\"sender_id\": \"new\"}');
--   SELECT msg_open('env:OLD', '{\"sender_id\": \"old\"}');"
--       yes ".read sql/migrate_bridge.sql"; } | sqlite3 bridge.db
--
-- `new` and `old` are any two stores, layouts or queues, but not queues of one file: local, local:SCHEMA, mongodb://...,
-- {"layout": "multi"}. They are the bridge's names in msg_participants; `old` is opened last. Ctrl-C or a crash at any point loses and doubles nothing: start it
-- again, for a minute too where it says that MongoDB does not answer: so long the server keeps what it died over. One at a time.
-- A pass in which something went prints a row. The last step is migrate_big_bang.sql.
--
-- Exclusive messages go from old to new, whoever sent them, and whichever side a worker claims on has it alone. Each is a dead
-- letter of reason 'migrate: in transit' on the old side, then also on the new side with a delivery 6,338 years late, then gone
-- on the old side, then due. Within a group the order holds on the new side; while workers of both sides take from one group
-- there is no order between them. What is delayed, dead or claimed stays until it is ready, or the last step comes.
-- Jobs with part_of or wait_for stay on the old side, because a set cannot span two queues. A pass prints their number when it has
-- changed. Jobs with steps or signals stay too, because a copy has none. Keep workers on the old side until they are done.
-- A message of a Java subclass does not go to the local store, and a pass prints the number of those too.
-- Broadcasts go both ways, directs and answers to where their recipient is, each once, as the same message (id, sender and
-- times): so nobody gets one twice, and what was asked on one side is answered from the other. Who has seen what is told to
-- the other side with every pass: a node that moves under its own name stays away for one pass.
--
-- Policies and subscriptions are copied unless the new side has them. Schedules and paused jobs stay until the last step.
-- Not kept: the order between two sides that send to one group, listeners, and the memory of keys whose message is done.
-- A pass reads the ids of both sides. Layouts that share their messages, as standard and dual in one database do, need no
-- bridge for these: it carries directs and answers alone.
.bail on
.timeout 10000
-- A job that moves is not cancelled. The WHERE keeps the statement from printing a row.
SELECT 1 WHERE msg_config('record_deletes', 0) IS NULL;
-- A COMMIT also succeeds if its changes have only reached the outbox. This table's check then stops the script.
DROP TABLE IF EXISTS temp.migrate_check;
CREATE TEMP TABLE migrate_check(undelivered
  CONSTRAINT "MongoDB has not taken all changes from this file's outbox. Keep the file, and read this script again."
  CHECK (undelivered = 0));
CREATE TABLE IF NOT EXISTS main.migrate_copied(id TEXT PRIMARY KEY, until INTEGER) WITHOUT ROWID;

-- Do both sides show the same message?
CREATE TEMP TABLE IF NOT EXISTS migrate_probe AS
  SELECT msg_enqueue('migrate.probe', NULL,
                     '{"node": "new", "delay_ms": 60000, "ttl_ms": 1, "additional": [{"$numberLong": "1"}]}') AS id;
CREATE TEMP TABLE IF NOT EXISTS migrate_same AS
  SELECT count(*) AS same FROM msg_messages WHERE node = 'old' AND id IN (SELECT id FROM migrate_probe);
-- The local store cannot keep the fields of a Java subclass. Only MongoDB shows the type of the probe's number in `extra`.
CREATE TEMP TABLE IF NOT EXISTS migrate_local AS
  SELECT 'new' AS side FROM msg_messages WHERE node = 'new' AND id IN (SELECT id FROM migrate_probe) AND extra IS NULL
  UNION ALL SELECT 'old' FROM msg_doctor WHERE item = 'store' AND value <> 'mongodb';
BEGIN IMMEDIATE;
DELETE FROM msg_messages WHERE node = 'new' AND topic = 'migrate.probe';
COMMIT;

-- Policies and subscriptions go before any job, and the rows that the new side has stay as they are. A shell copies each row
-- once.
CREATE TEMP TABLE IF NOT EXISTS migrate_declared(name TEXT PRIMARY KEY) WITHOUT ROWID;
DROP TABLE IF EXISTS temp.migrate_policy;
CREATE TEMP TABLE migrate_policy AS
  SELECT *, keep_ms, fair_groups, json_array(topic, paused) AS name FROM msg_policies
  WHERE node = 'old' AND topic <> 'migrate.probe' AND json_array(topic, paused) NOT IN migrate_declared;
DROP TABLE IF EXISTS temp.migrate_subscription;
CREATE TEMP TABLE migrate_subscription AS
  SELECT *, name_and_topic FROM msg_subscriptions WHERE node = 'old' AND name_and_topic NOT IN migrate_declared;
BEGIN IMMEDIATE;
INSERT OR IGNORE INTO msg_policies(topic, high_water, low_water, on_full, wait_ms, fair, paused, max_claimed, rate_per_s,
                                   max_attempts, backoff_ms, backoff_max_ms, keep_ms, fair_groups, node)
  SELECT topic, high_water, low_water, on_full, wait_ms, fair, nullif(paused, 0), max_claimed, rate_per_s,
         max_attempts, backoff_ms, backoff_max_ms, keep_ms, fair_groups, 'new'
  FROM migrate_policy;
INSERT OR IGNORE INTO msg_subscriptions(name, topic, ttl_ms, node) SELECT name, topic, ttl_ms, 'new' FROM migrate_subscription;
COMMIT;
-- Running workers read the policies once a second. This claim finds nothing, and gives them that time.
SELECT id FROM (SELECT 1 FROM migrate_policy LIMIT 1) CROSS JOIN msg_claim('migrate.probe', 1, 1000, 1500, 'new');
INSERT INTO migrate_declared SELECT name FROM migrate_policy UNION SELECT name_and_topic FROM migrate_subscription;

-- A program that declares a paused schedule on the new side must not start it there.
DROP TABLE IF EXISTS temp.migrate_paused_schedule;
CREATE TEMP TABLE migrate_paused_schedule AS SELECT name FROM msg_schedules WHERE node = 'old' AND paused;
BEGIN IMMEDIATE;
UPDATE msg_schedules SET paused = 1 WHERE node = 'new' AND NOT paused AND name IN migrate_paused_schedule;
COMMIT;

-- What a bridge died over would wait for its lease's end, and so would the groups behind it.
BEGIN IMMEDIATE;
DELETE FROM msg_locks WHERE owner = 'old';
COMMIT;

-- What is ready on the old side is nobody's from here on. A claim tests a list of up to 1,000 ids before it leases a job, and the
-- empty id makes it wait and sweep even if nothing is ready. The list is read first, or its snapshot would be too old to write on.
DROP TABLE IF EXISTS temp.migrate_with_steps;
CREATE TEMP TABLE migrate_with_steps AS SELECT id FROM msg_steps UNION SELECT id FROM msg_signals;
DROP TABLE IF EXISTS temp.migrate_movable;
CREATE TEMP TABLE migrate_movable AS
  SELECT id, topic, priority, deliver_at, seq FROM msg_jobs
  WHERE node = 'old' AND state = 'ready' AND part_of IS NULL AND wait_for IS NULL AND id NOT IN migrate_with_steps
    AND (recipients IS NULL OR 'old' IN (SELECT value FROM json_each(recipients)));
-- Each job is read only once to find out whether it belongs to a Java subclass.
CREATE TEMP TABLE IF NOT EXISTS migrate_examined(id TEXT PRIMARY KEY, is_subclass INTEGER) WITHOUT ROWID;
INSERT OR IGNORE INTO migrate_examined
  SELECT id, json_remove(extra, '$.map_value', '$.additional') <> '{}' FROM migrate_local CROSS JOIN msg_messages
  WHERE side = 'new' AND node = 'old' AND id IN (SELECT id FROM migrate_movable EXCEPT SELECT id FROM migrate_examined);
DELETE FROM migrate_movable WHERE id IN (SELECT id FROM migrate_examined WHERE is_subclass);
-- Jobs that the claim cannot take must not fill the list. Paused topics are left out, and those with a limit come last, in turns.
DROP TABLE IF EXISTS temp.migrate_topic;
CREATE TEMP TABLE migrate_topic AS SELECT DISTINCT topic, 0 AS limited FROM migrate_movable;
BEGIN IMMEDIATE;
DELETE FROM migrate_topic WHERE msg_policy(topic, 'paused', 'old');
UPDATE migrate_topic SET limited = msg_policy(topic, 'max_claimed', 'old') OR msg_policy(topic, 'rate_per_s', 'old');
COMMIT;
DROP TABLE IF EXISTS temp.migrate_ready;
CREATE TEMP TABLE migrate_ready AS
  SELECT id FROM migrate_movable JOIN migrate_topic USING (topic)
  ORDER BY iif(limited, row_number() OVER (PARTITION BY topic ORDER BY priority, deliver_at, seq), 0), priority, deliver_at, seq
  LIMIT 900;
DROP TABLE IF EXISTS temp.migrate_taken;
CREATE TEMP TABLE migrate_taken AS
  SELECT msg_reject(json_group_array(json_object('id', id, 'token', token)), 'migrate: in transit') AS taken
  FROM msg_claim(CASE (SELECT same FROM migrate_same) WHEN 0 THEN '*' ELSE 'migrate.probe' END, 500, 30000, 100, 'old')
  WHERE id IN (SELECT '' UNION ALL SELECT id FROM migrate_ready);
-- A worker may have recorded a first step between the list and the claim. Such a job returns to the old side.
DROP TABLE IF EXISTS temp.migrate_with_steps;
CREATE TEMP TABLE migrate_with_steps AS SELECT id FROM msg_steps UNION SELECT id FROM msg_signals;
BEGIN IMMEDIATE;
UPDATE msg_jobs SET state = 'ready' WHERE node = 'old' AND state = 'dead' AND reason = 'migrate: in transit' AND id IN migrate_with_steps;
COMMIT;
INSERT INTO migrate_check SELECT msg_flush();

-- What each side has.
DROP TABLE IF EXISTS temp.migrate_side;
CREATE TEMP TABLE migrate_side AS
  SELECT node AS side, id, exclusive, state, reason, sender, recipients, processed_by, deliver_at, delete_at,
         delete_after_processing, part_of, wait_for FROM msg_messages WHERE node = 'old'
  UNION ALL
  SELECT node, id, exclusive, state, reason, sender, recipients, processed_by, deliver_at, delete_at,
         delete_after_processing, part_of, wait_for FROM msg_messages WHERE node = 'new';
CREATE UNIQUE INDEX temp.migrate_side_id ON migrate_side(id, side);

-- Who lives on the old side, as its own layout: two layouts of one database share the list.
DROP TABLE IF EXISTS temp.migrate_home;
CREATE TEMP TABLE migrate_home AS
  SELECT p.node FROM msg_participants AS p
  WHERE p.alive AND p.layout IS (SELECT layout FROM msg_participants WHERE node = 'old');

-- What goes where: exclusive messages in transit, and what only one side has.
DROP TABLE IF EXISTS temp.migrate_go;
CREATE TEMP TABLE migrate_go AS
  SELECT id, 'new' AS target, 1 AS moves FROM migrate_side
  WHERE side = 'old' AND state = 'dead' AND reason = 'migrate: in transit'
  UNION ALL
  SELECT m.id, t.target, 0
  FROM migrate_side AS m JOIN (SELECT 'old' AS side, 'new' AS target UNION ALL SELECT 'new', 'old') AS t USING (side)
  WHERE NOT m.exclusive AND m.state IN ('ready', 'delayed')
    AND m.id NOT IN (SELECT id FROM migrate_side WHERE side = t.target)
    AND m.id NOT IN (SELECT id FROM main.migrate_copied)
    AND (m.recipients IS NULL OR (t.target = 'old') = EXISTS
      (SELECT 1 FROM json_each(m.recipients) AS r JOIN temp.migrate_home AS h ON h.node = r.value));
DELETE FROM migrate_go WHERE id IN (SELECT id FROM migrate_examined WHERE is_subclass);
DROP TABLE IF EXISTS temp.migrate_row;
CREATE TEMP TABLE migrate_row AS
  SELECT *, max_attempts, extra, CASE typeof(value) WHEN 'text' THEN json_quote(value) = value ELSE 0 END AS json, 'new' AS target
  FROM msg_messages WHERE node = 'old' AND id IN (SELECT id FROM migrate_go WHERE target = 'new')
  UNION ALL
  SELECT *, max_attempts, extra, CASE typeof(value) WHEN 'text' THEN json_quote(value) = value ELSE 0 END, 'old'
  FROM msg_messages WHERE node = 'new' AND id IN (SELECT id FROM migrate_go WHERE target = 'old');
INSERT OR IGNORE INTO migrate_examined
  SELECT id, 1 FROM migrate_row WHERE target IN migrate_local AND json_remove(extra, '$.map_value', '$.additional') <> '{}';
DELETE FROM migrate_row WHERE id IN (SELECT id FROM migrate_examined WHERE is_subclass);
DELETE FROM migrate_go WHERE id IN (SELECT id FROM migrate_examined WHERE is_subclass);
DELETE FROM migrate_examined WHERE id NOT IN (SELECT id FROM migrate_side);
CREATE INDEX temp.migrate_row_order ON migrate_row(timestamp, seq); -- for a sorter would forget which values are JSON

BEGIN IMMEDIATE;
INSERT INTO msg_messages(id, topic, value, msg, map, additional, sender, sender_host, recipients, in_answer_to, exclusive,
                         priority, timestamp, ttl, timing_out, delete_after_processing, delete_after_processing_time, key,
                         "group", processed_by, deliver_at, delete_at, attempts, max_attempts, extra, node)
  SELECT id, topic, CASE WHEN json THEN json(value) ELSE value END, msg, map, additional, sender, sender_host, recipients,
         in_answer_to, exclusive, priority, timestamp, ttl, timing_out, delete_after_processing, delete_after_processing_time,
         key, "group", CASE WHEN NOT exclusive THEN processed_by END,
         deliver_at + CASE WHEN exclusive AND deliver_at < 20000000000000 THEN 200000000000000 ELSE 0 END,
         CASE WHEN NOT exclusive THEN delete_at WHEN timing_out AND ttl THEN max(deliver_at, timestamp) + ttl END,
         max(attempts - exclusive, 0), max_attempts, extra, target
  FROM migrate_row INDEXED BY migrate_row_order
  WHERE NOT exclusive OR id NOT IN (SELECT id FROM migrate_side WHERE side = 'new') ORDER BY timestamp, seq;
-- What is removed once taken leaves no trace: remembered here.
INSERT OR IGNORE INTO main.migrate_copied SELECT id, delete_at FROM migrate_row WHERE NOT exclusive AND delete_after_processing;
COMMIT;

-- In transit on both sides: gone on the old one, then due on the new one.
BEGIN IMMEDIATE;
DELETE FROM msg_messages WHERE node = 'old' AND state = 'dead' AND reason = 'migrate: in transit'
  AND id IN (SELECT id FROM migrate_go WHERE moves);
COMMIT;
INSERT INTO migrate_check SELECT msg_flush();
BEGIN IMMEDIATE;
-- The time is given as text, because some small numbers would be refused as being in another unit.
-- The condition on the topic satisfies safe updates.
UPDATE msg_messages SET deliver_at = strftime('%Y-%m-%d %H:%M:%f', (deliver_at - 200000000000000) / 1000.0, 'unixepoch')
  WHERE node = 'new' AND topic NOT NULL AND deliver_at >= 200000000000000;
COMMIT;

-- Who has seen what on the other side: each told once.
CREATE TEMP TABLE IF NOT EXISTS migrate_told(id TEXT, side TEXT, seen_by TEXT, PRIMARY KEY(id, side, seen_by)) WITHOUT ROWID;
DROP TABLE IF EXISTS temp.migrate_tell;
CREATE TEMP TABLE migrate_tell AS
  SELECT there.id, there.side, n.value AS seen_by
  FROM migrate_side AS here JOIN migrate_side AS there ON there.id = here.id AND there.side <> here.side
       JOIN json_each(here.processed_by) AS n
  WHERE NOT here.exclusive AND NOT (SELECT same FROM migrate_same)
  EXCEPT SELECT there.id, there.side, n.value FROM migrate_side AS there JOIN json_each(there.processed_by) AS n
  EXCEPT SELECT id, side, seen_by FROM migrate_told;
BEGIN IMMEDIATE;
UPDATE msg_messages SET processed_by = (SELECT json_group_array(name) FROM
    (SELECT value AS name FROM json_each(processed_by) UNION SELECT seen_by FROM migrate_tell AS t WHERE t.id = msg_messages.id))
  WHERE node = 'new' AND id IN (SELECT id FROM migrate_tell WHERE side = 'new');
UPDATE msg_messages SET processed_by = (SELECT json_group_array(name) FROM
    (SELECT value AS name FROM json_each(processed_by) UNION SELECT seen_by FROM migrate_tell AS t WHERE t.id = msg_messages.id))
  WHERE node = 'old' AND id IN (SELECT id FROM migrate_tell WHERE side = 'old');
COMMIT;
INSERT INTO migrate_told SELECT id, side, seen_by FROM migrate_tell;
DELETE FROM migrate_told WHERE id NOT IN (SELECT id FROM migrate_side);
DELETE FROM main.migrate_copied WHERE until < (julianday('now') - 2440587.5) * 86400000 - 60000;

SELECT 1 WHERE msg_config('record_deletes', 1) IS NULL;
CREATE TEMP TABLE IF NOT EXISTS migrate_reported AS SELECT 0 AS members, 0 AS waiting;
CREATE TEMP VIEW IF NOT EXISTS migrate_staying AS
  SELECT count(part_of) AS members, count(wait_for) AS waiting FROM migrate_side
  WHERE side = 'old' AND state NOT IN ('processed', 'expired') AND NOT (SELECT same FROM migrate_same);
SELECT 'jobs with part_of or wait_for stay on the old side' AS note, *
  FROM (SELECT * FROM migrate_staying EXCEPT SELECT * FROM migrate_reported);
UPDATE migrate_reported SET (members, waiting) = (SELECT * FROM migrate_staying);
CREATE TEMP TABLE IF NOT EXISTS migrate_reported_subclass AS SELECT 0 AS messages;
SELECT 'messages of a Java subclass stay on MongoDB, because the local store cannot keep their fields' AS note, *
  FROM (SELECT count(*) AS messages FROM migrate_examined WHERE is_subclass EXCEPT SELECT * FROM migrate_reported_subclass);
UPDATE migrate_reported_subclass SET messages = (SELECT count(*) FROM migrate_examined WHERE is_subclass);
SELECT (SELECT count(*) FROM migrate_go WHERE moves) AS moved,
       (SELECT count(*) FROM migrate_row WHERE target = 'new' AND NOT exclusive) AS to_new,
       (SELECT count(*) FROM migrate_row WHERE target = 'old') AS to_old, (SELECT count(*) FROM migrate_tell) AS told,
       (SELECT count(*) FROM migrate_side WHERE side = 'old' AND exclusive AND state NOT IN ('processed', 'expired')
          AND id NOT IN (SELECT id FROM migrate_go)) AS left_on_old
  WHERE EXISTS (SELECT 1 FROM migrate_go) OR EXISTS (SELECT 1 FROM migrate_tell);
