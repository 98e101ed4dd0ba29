-- migrate_big_bang.sql: moves everything that waits in one go, while nothing works on the old side.
--
--   $ sqlite3 shop.db                       -- or any file; after a bridge, the bridge's
--   sqlite> .load build/msg
--   sqlite> SELECT msg_open('env:NEW', '{"sender_id": "new"}');
--   sqlite> SELECT msg_open('local', '{"sender_id": "old"}');
--   sqlite> .read sql/migrate_big_bang.sql
--
-- `new` and `old` are any two stores, layouts or queues, but not queues of one file: local, local:SCHEMA, mongodb://...,
-- {"layout": "multi"}; `old` is opened last. First stop the programs of the old side; those of the new side may run already. It prints what was moved, and what is
-- left: messages that a worker still holds (read the script again when it is done, or its lease has ended), and what came after the
-- first 20,000. Read it until nothing is left. After a crash at any point, read it again: nothing is lost, nothing is there twice.
--
-- A message stays the same: id, value and its type, msg, map, additional, extra, sender, recipients, in_answer_to, priority,
-- times, life, key, group and its order, attempts; a dead letter with its reason; of a broadcast, who has seen it. An exclusive message
-- is on the new side first with a delivery 6,338 years late, then gone on the old side, then due.
-- Not kept: listeners, and the memory of keys whose message is done.
--
-- Policies with their pauses, subscriptions and schedules arrive first, unless the new side has a row of that name. The schedules
-- are then deleted on the old side. A job that cannot move whole stays there with its FIFO group, and counts as left. The rows
-- before the summary say why, and what to do. The table temp.migrate_left has the ids of all that stays.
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

-- Do both sides show the same message? Then there is nothing to move: start the programs with the new layout.
CREATE TEMP TABLE IF NOT EXISTS migrate_probe AS
  SELECT msg_enqueue('migrate.probe', NULL,
                     '{"node": "new", "delay_ms": 60000, "ttl_ms": 1, "additional": [{"$numberLong": "1"}]}') AS id;
CREATE TEMP TABLE IF NOT EXISTS migrate_same AS
  SELECT count(*) AS same FROM msg_messages WHERE node = 'old' AND id IN (SELECT id FROM migrate_probe);
-- The local store cannot keep the fields of a Java subclass. Only MongoDB shows the type of the probe's number in `extra`.
CREATE TEMP TABLE IF NOT EXISTS migrate_local AS
  SELECT 'new' AS side FROM msg_messages WHERE node = 'new' AND id IN (SELECT id FROM migrate_probe) AND extra IS NULL;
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

-- A policy that the new side already had can lack a pause. The jobs and schedules of such a topic stay.
DROP TABLE IF EXISTS temp.migrate_unpaused;
CREATE TEMP TABLE migrate_unpaused AS
  SELECT topic FROM (SELECT topic FROM msg_policies WHERE node IN ('old', 'new') UNION SELECT topic FROM msg_schedules)
  WHERE msg_policy(topic, 'paused') AND NOT msg_policy(topic, 'paused', 'new');

-- Schedules move before the first claim on the old side, which would send their ticks once more. Two layouts of one queue share
-- their schedules, and a policy that appears on both sides reveals that.
DROP TABLE IF EXISTS temp.migrate_schedule;
CREATE TEMP TABLE migrate_schedule AS
  SELECT *, CASE typeof(value) WHEN 'text' THEN json_quote(value) = value ELSE 0 END AS json FROM msg_schedules WHERE node = 'old';
BEGIN IMMEDIATE;
DELETE FROM msg_policies WHERE node = 'old' AND topic = 'migrate.probe';
INSERT OR IGNORE INTO msg_policies(topic, keep_ms, node) SELECT 'migrate.probe', 0, 'new' FROM migrate_schedule LIMIT 1;
COMMIT;
DELETE FROM migrate_schedule WHERE NOT EXISTS (SELECT 1 FROM msg_policies WHERE node = 'new' AND topic = 'migrate.probe');
DELETE FROM migrate_schedule WHERE EXISTS (SELECT 1 FROM msg_policies WHERE node = 'old' AND topic = 'migrate.probe');
BEGIN IMMEDIATE;
DELETE FROM msg_policies WHERE node = 'new' AND topic = 'migrate.probe';
INSERT OR IGNORE INTO msg_schedules(name, schedule, topic, value, options, next_at, paused, node)
  SELECT name, schedule, topic, CASE WHEN json THEN json(value) ELSE value END, options, next_at, paused, 'new'
  FROM migrate_schedule WHERE schedule NOT NULL AND topic NOT IN migrate_unpaused;
-- A program may have declared a paused schedule on the new side already.
UPDATE msg_schedules SET paused = 1 WHERE node = 'new' AND NOT paused AND name IN (SELECT name FROM migrate_schedule WHERE paused);
COMMIT;
DROP TABLE IF EXISTS temp.migrate_arrived;
CREATE TEMP TABLE migrate_arrived AS SELECT name FROM msg_schedules WHERE node = 'new' INTERSECT SELECT name FROM migrate_schedule;
BEGIN IMMEDIATE;
DELETE FROM msg_schedules WHERE node = 'old' AND name IN migrate_arrived;
COMMIT;

-- A moved event makes no jobs. On MongoDB, claims first make those that the events of other clients still lack.
-- The script claims until a claim adds no job, and at least five times while the doctor finds an event without its jobs.
-- If that takes more than 30 claims, or if such an event remains, the events stay and count as left. So does a delayed
-- event without jobs, which gets them when it falls due.
DROP TABLE IF EXISTS temp.migrate_subscribed;
CREATE TEMP TABLE migrate_subscribed AS SELECT DISTINCT name FROM msg_subscriptions WHERE (SELECT same FROM migrate_same) = 0;
CREATE TEMP VIEW IF NOT EXISTS migrate_subscribed_event AS
  SELECT id, state FROM msg_messages AS event
  WHERE EXISTS (SELECT 1 FROM migrate_subscribed) AND (SELECT value = 'mongodb' FROM msg_doctor WHERE item = 'store')
    AND node = 'old' AND NOT exclusive AND recipients IS NULL AND in_answer_to IS NULL AND state IN ('ready', 'delayed')
    AND EXISTS (SELECT 1 FROM msg_subscriptions AS s WHERE msg_topic_matches(s.topic, event.topic));
DROP TABLE IF EXISTS temp.migrate_event;
CREATE TEMP TABLE migrate_event AS
  SELECT id, state = 'delayed' AND id NOT IN
           (SELECT event_id FROM msg_jobs WHERE node = 'old' AND topic IN migrate_subscribed AND event_id NOT NULL) AS is_early
  FROM migrate_subscribed_event;
DROP TABLE IF EXISTS temp.migrate_copying;
CREATE TEMP TABLE migrate_copying AS
  WITH RECURSIVE progress(claims, jobs, jobs_before) AS (
    SELECT 0, (SELECT total(depth + dead) FROM msg_topics WHERE topic IN migrate_subscribed), -1
    WHERE EXISTS (SELECT 1 FROM migrate_subscribed)
    UNION ALL
    -- The mention of `claims` makes SQLite count again for each row.
    SELECT claims + 1, (SELECT total(depth + dead) FROM msg_topics WHERE topic IN migrate_subscribed AND claims NOT NULL), jobs
    FROM progress
    WHERE CASE WHEN claims < 30 AND (jobs <> jobs_before
                                     OR claims < 5 AND EXISTS (SELECT 1 FROM msg_doctor WHERE item = 'events without jobs' AND claims NOT NULL))
               THEN msg_claim('migrate.probe', 1, 1000, 2000) IS NULL END)
  SELECT jobs <> jobs_before AS unfinished FROM progress ORDER BY claims DESC LIMIT 1;
DROP TABLE IF EXISTS temp.migrate_listed;
CREATE TEMP TABLE migrate_listed AS SELECT id FROM migrate_event;
DELETE FROM migrate_event WHERE NOT is_early AND NOT EXISTS (SELECT 1 FROM migrate_copying WHERE unfinished)
  AND NOT EXISTS (SELECT 1 FROM msg_doctor WHERE item IN ('events without jobs', 'blocked copy of events'));

DROP TABLE IF EXISTS temp.migrate_subclass;
CREATE TEMP TABLE migrate_subclass AS
  SELECT id, topic, exclusive FROM migrate_local CROSS JOIN msg_messages
  WHERE side = 'new' AND node = 'old' AND json_remove(extra, '$.map_value', '$.additional') <> '{}';

DROP TABLE IF EXISTS temp.migrate_with_steps;
CREATE TEMP TABLE migrate_with_steps AS SELECT id FROM msg_steps UNION SELECT id FROM msg_signals;
DROP TABLE IF EXISTS temp.migrate_kept;
CREATE TEMP TABLE migrate_kept AS
  SELECT id, topic, "group", part_of, wait_for, id IN migrate_with_steps AS has_steps,
         CASE WHEN id IN (SELECT id FROM migrate_subclass) THEN 'subclass'
              WHEN state IN ('delayed', 'blocked') AND deliver_at > 1000 * unixepoch()
                   AND msg_status(id) ->> '$.wait.signal' NOT NULL THEN 'signal'
              WHEN coalesce(part_of, wait_for) NOT NULL THEN 'set'
              WHEN id IN migrate_with_steps THEN 'steps'
              WHEN msg_policy(topic, 'paused') AND NOT msg_policy(topic, 'paused', 'new') THEN 'paused' END AS cause
  FROM msg_jobs WHERE node = 'old' AND cause NOT NULL AND (SELECT same FROM migrate_same) = 0;
INSERT INTO migrate_kept(id, topic, has_steps, cause) SELECT id, topic, 0, 'subclass' FROM migrate_subclass WHERE NOT exclusive;

-- What is to go, and what is there already.
DROP TABLE IF EXISTS temp.migrate_row;
CREATE TEMP TABLE migrate_row AS
  SELECT *, max_attempts, extra, CASE typeof(value) WHEN 'text' THEN json_quote(value) = value ELSE 0 END AS json,
         state = 'dead' AND reason = 'migrate: in transit' AS in_transit
  FROM msg_messages
  WHERE node = 'old' AND id IN
    (SELECT id FROM msg_messages
     WHERE node = 'old' AND state IN ('ready', 'delayed', 'blocked', 'dead') AND (SELECT same FROM migrate_same) = 0
       AND id NOT IN (SELECT id FROM main.migrate_copied)
       AND id NOT IN (SELECT id FROM migrate_kept)
       AND id NOT IN (SELECT id FROM migrate_event)
       AND ("group" IS NULL OR reason IS 'migrate: in transit'
            OR (topic, "group") NOT IN (SELECT topic, "group" FROM migrate_kept WHERE "group" NOT NULL))
     ORDER BY timestamp, seq LIMIT 20000);
-- An event that was published during the claims above may lack its jobs too.
INSERT INTO migrate_event
  SELECT id, 0 FROM migrate_subscribed_event WHERE id NOT IN migrate_listed AND +id IN (SELECT id FROM migrate_row);
DELETE FROM migrate_row WHERE id IN (SELECT id FROM migrate_event);
CREATE INDEX temp.migrate_row_order ON migrate_row(timestamp, seq); -- for a sorter would forget which values are JSON
DROP TABLE IF EXISTS temp.migrate_there;
CREATE TEMP TABLE migrate_there AS
  SELECT id, processed_by FROM msg_messages WHERE node = 'new' AND id IN (SELECT id FROM migrate_row);

BEGIN IMMEDIATE;
INSERT INTO msg_messages(id, topic, value, msg, map, additional, sender, sender_host, recipients, in_answer_to, exclusive,
                         priority, timestamp, ttl, timing_out, delete_after_processing, delete_after_processing_time, key,
                         "group", processed_by, deliver_at, delete_at, attempts, reason, max_attempts, extra, node)
  SELECT id, topic, CASE WHEN json THEN json(value) ELSE value END, msg, map, additional, sender, sender_host, recipients,
         in_answer_to, exclusive, priority, timestamp, ttl, timing_out, delete_after_processing, delete_after_processing_time,
         key, "group", CASE WHEN NOT exclusive THEN processed_by END,
         deliver_at + CASE WHEN exclusive AND (state <> 'dead' OR in_transit) AND deliver_at < 20000000000000
                      THEN 200000000000000 ELSE 0 END,
         CASE WHEN NOT in_transit THEN delete_at WHEN timing_out AND ttl THEN max(deliver_at, timestamp) + ttl END,
         attempts - in_transit, CASE WHEN state = 'dead' AND NOT in_transit THEN coalesce(nullif(reason, ''), 'unknown error') END,
         max_attempts, extra, 'new'
  FROM migrate_row INDEXED BY migrate_row_order WHERE id NOT IN (SELECT id FROM migrate_there) ORDER BY timestamp, seq;
-- What is removed once taken leaves no trace: remembered here.
INSERT OR IGNORE INTO main.migrate_copied SELECT id, delete_at FROM migrate_row WHERE NOT exclusive AND delete_after_processing;
COMMIT;

-- What a bridge brought before may have been seen since.
DROP TABLE IF EXISTS temp.migrate_tell;
CREATE TEMP TABLE migrate_tell AS
  SELECT r.id, n.value AS seen_by FROM migrate_row AS r JOIN migrate_there USING (id) JOIN json_each(r.processed_by) AS n
  WHERE NOT r.exclusive
  EXCEPT SELECT t.id, n.value FROM migrate_there AS t JOIN json_each(t.processed_by) AS n;
BEGIN IMMEDIATE;
UPDATE msg_messages SET processed_by = (SELECT json_group_array(name) FROM
    (SELECT value AS name FROM json_each(processed_by) UNION SELECT seen_by FROM migrate_tell AS t WHERE t.id = msg_messages.id))
  WHERE node = 'new' AND id IN (SELECT id FROM migrate_tell);
COMMIT;

-- There, so it may go here; what a worker took meanwhile is its own, and has no copy.
BEGIN IMMEDIATE;
DELETE FROM msg_messages WHERE node = 'old' AND state <> 'claimed'
  AND id IN (SELECT id FROM migrate_row UNION SELECT id FROM main.migrate_copied EXCEPT SELECT id FROM migrate_event);
COMMIT;
-- A job whose removal the server has refused would count as left and lose its copy, although a later flush may remove it.
INSERT INTO migrate_check SELECT msg_flush();
DROP TABLE IF EXISTS temp.migrate_left;
CREATE TEMP TABLE migrate_left AS
  SELECT id, state, topic, "group" FROM msg_messages
  WHERE node = 'old' AND state IN ('ready', 'delayed', 'blocked', 'dead', 'claimed') AND (SELECT same FROM migrate_same) = 0;
BEGIN IMMEDIATE;
DELETE FROM msg_messages WHERE node = 'new' AND deliver_at >= 200000000000000 AND id IN (SELECT id FROM migrate_left);
-- The time is given as text, because some small numbers would be refused as being in another unit.
-- The condition on the topic satisfies safe updates.
UPDATE msg_messages SET deliver_at = strftime('%Y-%m-%d %H:%M:%f', (deliver_at - 200000000000000) / 1000.0, 'unixepoch')
  WHERE node = 'new' AND topic NOT NULL AND deliver_at >= 200000000000000;
COMMIT;
INSERT INTO migrate_check SELECT count(*) FROM msg_messages WHERE node = 'new' AND deliver_at >= 200000000000000;

SELECT 1 WHERE msg_config('record_deletes', 1) IS NULL;
WITH remedy(cause, reason, remedy) AS (VALUES
  ('signal', 'it waits for a signal', 'send the signal on the old side, and keep a worker there until the job is done'),
  ('set', 'a set cannot span two queues', 'keep a worker on the old side until the set is done'),
  ('steps', 'a copy would lose its steps or signals', 'keep a worker on the old side until the job is done'),
  ('subclass', 'the local store cannot keep the fields of a Java subclass',
   'keep a worker or listener on the old side, or export the job and import it with --ignore extra'),
  ('paused', 'a policy of the new side lacks its pause', 'pause the topic there or resume it here, and read this script again'),
  ('claimed', 'a worker holds it', 'read this script again when the worker is done or its lease has ended'),
  ('event', 'its subscriptions may lack their jobs', 'read this script again when it is due and msg_doctor reports no event without jobs'),
  ('group', 'another job of its group stays', 'read this script again when that job is done'),
  ('later', 'it did not fit into this run', 'read this script again'))
SELECT topic, count(*) AS staying, min(id) AS example, reason, remedy
  FROM (SELECT id, m.topic, CASE WHEN kept.cause NOT NULL THEN kept.cause WHEN state = 'claimed' THEN 'claimed'
                                 WHEN id IN (SELECT id FROM migrate_event) THEN 'event'
                                 WHEN (m.topic, m."group") IN (SELECT topic, "group" FROM migrate_kept WHERE "group" NOT NULL)
                                 THEN 'group' ELSE 'later' END AS cause
        FROM migrate_left AS m LEFT JOIN migrate_kept AS kept USING (id)) JOIN remedy USING (cause)
  GROUP BY topic, cause;
SELECT 'the new side lacks this pause' AS note, topic, 'pause it there or resume it here, and read this script again' AS remedy
  FROM migrate_unpaused;
SELECT 'this schedule stays on the old side' AS note, name,
       iif(topic IN migrate_unpaused, 'pause its topic', 'declare it') || ' on the new side, and read this script again' AS remedy
  FROM migrate_schedule WHERE name NOT IN migrate_arrived;
SELECT 'jobs with part_of or wait_for stay on the old side' AS note, members, waiting
  FROM (SELECT count(part_of) AS members, count(wait_for) AS waiting FROM migrate_kept) WHERE members + waiting > 0;
SELECT 'jobs with steps stay on the old side' AS note, count(*) AS jobs FROM migrate_kept WHERE has_steps GROUP BY has_steps;
SELECT 'events that may lack their jobs stay on the old side' AS note, events
  FROM (SELECT count(*) AS events FROM migrate_event) WHERE events > 0;
SELECT (SELECT count(*) FROM migrate_row WHERE id NOT IN (SELECT id FROM migrate_left)) AS moved,
       (SELECT count(*) FROM migrate_left) AS "left",
       (SELECT count(*) FROM migrate_left WHERE state = 'claimed') AS claimed,
       (SELECT same FROM migrate_same) AS same_messages;
