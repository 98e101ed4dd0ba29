-- msg_views.sql: the troubleshooting checklist as views. Load msg, then .read this file.
--
-- They are TEMP views, made anew by each connection that wants them: a view kept in the file would break ALTER TABLE in
-- programs that do not load msg. All times are milliseconds since the epoch, all ages are in milliseconds.
-- The age of a message counts from when it was due, but not from before it was sent.
--
--   msg_check              every trouble found now, one row a kind: start here
--   msg_check_backlogs     why the jobs of each topic wait, as in msg_backlogs
--   msg_check_unclaimed    ready for more than a minute, and nobody takes it
--   msg_check_long_claims  claimed for more than a minute
--   msg_check_retries      delivered at least three times, and not done
--   msg_check_dead         dead letters, by topic and reason
--   msg_check_blocked      groups whose head keeps others waiting
--   msg_check_deaf         topics with broadcasts that nobody listens to
--   msg_check_participants participants that are not alive
--   msg_check_lanes        direct messages for a node that is not alive
--   msg_dashboard          one row a topic
--   msg_dashboard_ages     how long the due messages have waited, by topic
--
-- No view joins two of the extension's tables, because SQLite would scan one of them for each row of the other.
-- Conditions compare plain columns, so that the store can apply them.

-- The views use these names, because a table of yours may be called msg_backlogs or msg_flow.
CREATE VIRTUAL TABLE IF NOT EXISTS temp.msg_check_backlogs USING msg_backlogs;
CREATE VIRTUAL TABLE IF NOT EXISTS temp.msg_dashboard_flow USING msg_flow;

CREATE TEMP VIEW IF NOT EXISTS msg_now AS
  SELECT CAST((julianday('now') - 2440587.5) * 86400000 AS INTEGER) AS now;

CREATE TEMP VIEW IF NOT EXISTS msg_check_unclaimed AS
  SELECT topic, id, now - max(timestamp, deliver_at) AS age_ms, priority, sender, attempts
  FROM msg_now CROSS JOIN msg_messages
  WHERE state = 'ready' AND exclusive = 1 AND timestamp < now - 60000 AND deliver_at < now - 60000
  ORDER BY age_ms DESC;

CREATE TEMP VIEW IF NOT EXISTS msg_check_long_claims AS
  SELECT m.topic, m.id, m.owner, now - m.since AS age_ms, m.until - now AS left_ms, m.attempts,
         coalesce(m.owner IN (SELECT node FROM msg_participants WHERE alive), 0) AS owner_alive
  FROM msg_now CROSS JOIN msg_messages AS m
  WHERE m.state = 'claimed' AND m.since < now - 60000
  ORDER BY age_ms DESC;

CREATE TEMP VIEW IF NOT EXISTS msg_check_retries AS
  SELECT topic, id, state, attempts, owner
  FROM msg_messages
  WHERE attempts >= 3 AND state IN ('ready', 'delayed', 'claimed', 'blocked')
  ORDER BY attempts DESC;

CREATE TEMP VIEW IF NOT EXISTS msg_check_dead AS
  SELECT topic, reason, count(*) AS messages, max(attempts) AS attempts, min(id) AS example
  FROM msg_messages
  WHERE state = 'dead'
  GROUP BY topic, reason
  ORDER BY messages DESC;

CREATE TEMP VIEW IF NOT EXISTS msg_check_blocked AS
  SELECT topic, "group", state AS head_state, id AS head, owner, waiting
  FROM (SELECT topic, "group", state, id, owner, sum(state = 'blocked') OVER (PARTITION BY topic, "group") AS waiting
        FROM msg_messages
        WHERE state IN ('delayed', 'claimed', 'blocked') AND "group" IS NOT NULL)
  WHERE state <> 'blocked' AND waiting > 0
  ORDER BY waiting DESC;

CREATE TEMP VIEW IF NOT EXISTS msg_check_deaf AS
  SELECT m.topic, count(*) AS messages, max(now - max(m.timestamp, m.deliver_at)) AS oldest_age_ms
  FROM msg_now CROSS JOIN msg_messages AS m
  WHERE m.state = 'ready' AND m.exclusive = 0 AND m.recipients IS NULL AND m.processed_by = '[]'
    AND m.topic IN (SELECT topic FROM msg_topics WHERE broadcasts > 0 AND listeners = 0)
  GROUP BY m.topic
  ORDER BY messages DESC;

CREATE TEMP VIEW IF NOT EXISTS msg_check_participants AS
  SELECT node, host, pid, heartbeat_age_ms
  FROM msg_participants
  WHERE NOT alive
  ORDER BY heartbeat_age_ms;

CREATE TEMP VIEW IF NOT EXISTS msg_check_lanes AS
  SELECT lane, owner, depth
  FROM msg_lanes
  WHERE orphan AND depth > 0
  ORDER BY depth DESC;

-- Unclaimed jobs can be many, so their number is that of all ready jobs less those of the last minute.
CREATE TEMP VIEW IF NOT EXISTS msg_check AS
  WITH total AS MATERIALIZED (
    SELECT sum(ready - broadcasts) AS ready, sum(dead) AS dead FROM msg_topics
  ), ready_job AS NOT MATERIALIZED (
    SELECT timestamp, deliver_at, now - 60000 AS cutoff FROM msg_now CROSS JOIN msg_messages
    WHERE state = 'ready' AND exclusive = 1
  )
  SELECT 'unclaimed' AS trouble,
         max(1, ready - (SELECT count(*) FROM ready_job WHERE timestamp >= cutoff)
                      - (SELECT count(*) FROM ready_job WHERE timestamp < cutoff AND deliver_at >= cutoff)) AS found,
         'follow the advice on their backlogs' AS "what to do", 'msg_check_unclaimed' AS "more in"
  FROM total WHERE EXISTS (SELECT 1 FROM ready_job WHERE timestamp < cutoff AND deliver_at < cutoff)
  UNION ALL
  SELECT 'backlog: ' || cause, count(*), min(topic) || ': ' || advice, 'msg_check_backlogs'
  FROM msg_check_backlogs WHERE advice IS NOT NULL GROUP BY cause
  UNION ALL
  SELECT item, 1, value || ': ' || advice, 'msg_doctor'
  FROM total CROSS JOIN msg_doctor WHERE ready IS NULL AND item = 'empty database'
  UNION ALL
  SELECT 'claimed for long', n,
         printf('if the worker of the oldest claim hangs, stop it and run DELETE FROM msg_locks WHERE id = %Q;', id),
         'msg_check_long_claims' FROM (SELECT count(*) AS n, max(age_ms), id FROM msg_check_long_claims) WHERE n
  UNION ALL
  SELECT 'retried', n,
         printf('read the worker''s errors; to give up the job with most attempts, run SELECT msg_cancel(%Q);', id),
         'msg_check_retries' FROM (SELECT count(*) AS n, max(attempts), id FROM msg_check_retries) WHERE n
  UNION ALL
  SELECT 'dead letters', dead,
         'mend the cause and retry them all with SELECT msg_redrive(''*''); ' ||
         'or discard them all with DELETE FROM msg_messages WHERE state = ''dead'';',
         'msg_check_dead' FROM total WHERE dead
  UNION ALL
  SELECT 'groups held up', count(*), 'the head of the group must be settled first',
         'msg_check_blocked' FROM msg_check_blocked GROUP BY NULL
  UNION ALL
  SELECT 'nobody listens', count(*), 'listen before sending, or msg_enqueue what must not be missed',
         'msg_check_deaf' FROM msg_check_deaf GROUP BY NULL
  UNION ALL
  SELECT 'participants gone', count(*), 'DELETE FROM msg_participants WHERE NOT alive',
         'msg_check_participants' FROM msg_check_participants GROUP BY NULL
  UNION ALL
  SELECT 'orphaned lanes', n,
         printf('start the node of the deepest lane again, or discard what was sent to it alone with ' ||
                'DELETE FROM msg_messages WHERE recipients = json_array(%Q) AND state = ''ready'';', owner),
         'msg_check_lanes' FROM (SELECT count(*) AS n, max(depth), owner FROM msg_check_lanes) WHERE n;

CREATE TEMP VIEW IF NOT EXISTS msg_dashboard AS
  SELECT t.topic, t.depth, t.ready, t.claimed, t.delayed, t.dead, t.listeners, t.paused,
         round(t.oldest_age_ms / 1000.0, 1) AS oldest_s
  FROM msg_topics AS t
  ORDER BY t.depth DESC, t.topic;

-- With an OR in place of iif(), SQLite would read the messages once for each of its sides.
CREATE TEMP VIEW IF NOT EXISTS msg_dashboard_ages AS
  SELECT topic, count(*) AS waiting,
         sum(age < 1000) AS "under 1 s", sum(age >= 1000 AND age < 60000) AS "under 1 min",
         sum(age >= 60000 AND age < 3600000) AS "under 1 h", sum(age >= 3600000) AS "older"
  FROM (SELECT topic, now - max(timestamp, deliver_at) AS age FROM msg_now CROSS JOIN msg_messages
        WHERE state IN ('ready', 'claimed', 'blocked') AND iif(state = 'blocked', deliver_at <= now, 1))
  GROUP BY topic
  ORDER BY waiting DESC;
