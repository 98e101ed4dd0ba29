-- msg_traffic.sql captures the traffic of a queue, and sums it up in temporary views. Load msg, and .read this file.
-- It writes nothing to the queue, and docs/operations/on-call.md describes the views.
--
-- The parameters :duration and :pattern default to ten seconds and to all topics. If temp.capture exists, the views
-- show that table instead, so drop it to capture again.

-- The pattern '**' matches what '*' does, but it does not continue a watch that an earlier call has left behind.
CREATE TEMP TABLE IF NOT EXISTS capture AS
  SELECT watch.*, since, duration_ms, started_at
  FROM (SELECT CAST((julianday('now') - 2440587.5) * 86400000 AS INTEGER) AS started_at LIMIT 1)
  CROSS JOIN msg_watch(coalesce(:pattern, '**')) AS watch
  WHERE duration_ms = coalesce(:duration, '10s');

-- A capture of your own may lack three columns, which this join then supplies.
CREATE TEMP VIEW IF NOT EXISTS msg_traffic_events AS
  SELECT capture.rowid AS number, *
  FROM temp.capture NATURAL LEFT JOIN (SELECT NULL AS since, NULL AS duration_ms, NULL AS started_at);

-- Unless `missed` is NULL, the counts are partial. Each of the five main views then begins with that text.
CREATE TEMP VIEW IF NOT EXISTS msg_traffic_span AS
  SELECT count(*) AS events, coalesce(max(duration_ms), max(at) - min(at)) / 1000.0 AS seconds,
         max(max(at), coalesce(max(started_at + duration_ms), 0)) AS ended_at,
         '(missed: ' || min(value) FILTER (WHERE event = 'missed')
           || iif(sum(event = 'missed') > 1, '; ' || sum(event = 'missed') || ' gaps in all)', ')') AS missed
  FROM msg_traffic_events;

-- A claim ends a wait, and the next event of its job ends the work.
CREATE TEMP VIEW IF NOT EXISTS msg_traffic_topics AS
  WITH counts AS (
    SELECT topic, sum(event = 'sent') AS messages,
           sum(length(CAST(coalesce(value, '') AS BLOB)) + length(CAST(coalesce(msg, '') AS BLOB))
               + length(CAST(coalesce(map, '') AS BLOB))) FILTER (WHERE event = 'sent') AS bytes,
           sum(event = 'sent' AND kind <> 'answer') AS arrived,
           sum(event = 'done') FILTER (WHERE kind = 'job') AS done,
           sum(event = 'released') FILTER (WHERE kind = 'job') AS released,
           sum(event = 'dead') FILTER (WHERE kind = 'job') AS dead,
           sum(event = 'removed' AND value IS NULL) FILTER (WHERE kind = 'job') AS removed,
           sum(event = 'removed' AND value IS 'expired') FILTER (WHERE kind = 'job') AS expired
    FROM temp.capture WHERE event <> 'missed' GROUP BY topic
  ), steps AS (
    SELECT topic, event, max(0, at - coalesce(since, lag(at) OVER (PARTITION BY id ORDER BY number))) AS ms
    FROM msg_traffic_events WHERE kind = 'job'
  ), ranked AS (
    SELECT topic, event = 'claimed' AS waits, ms, cume_dist() OVER (PARTITION BY topic, event = 'claimed' ORDER BY ms) AS share
    FROM steps WHERE event IN ('claimed', 'done', 'released', 'dead') AND ms IS NOT NULL
  ), times AS (
    SELECT topic,
           min(ms) FILTER (WHERE waits AND share >= 0.5) AS wait_p50_ms,
           min(ms) FILTER (WHERE waits AND share >= 0.99) AS wait_p99_ms,
           min(ms) FILTER (WHERE NOT waits AND share >= 0.5) AS work_p50_ms,
           min(ms) FILTER (WHERE NOT waits AND share >= 0.99) AS work_p99_ms
    FROM ranked GROUP BY topic
  )
  SELECT topic, messages, coalesce(bytes, 0) AS bytes, done, released, dead, removed, expired,
         round(arrived / seconds, 2) AS in_per_s, round((done + dead + removed) / seconds, 2) AS out_per_s,
         wait_p50_ms, wait_p99_ms, work_p50_ms, work_p99_ms
  FROM msg_traffic_span CROSS JOIN counts LEFT JOIN times USING (topic)
  UNION ALL
  SELECT missed, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL
  FROM msg_traffic_span WHERE missed IS NOT NULL
  ORDER BY messages DESC NULLS FIRST, topic;

-- An answer counts for the topic of its request. It has no latency if that request is older than the capture.
CREATE TEMP VIEW IF NOT EXISTS msg_traffic_answers AS
  SELECT coalesce(request.topic, answer.topic) AS topic, coalesce(request.actor, answer.recipients ->> 0) AS asker,
         answer.actor AS responder, answer.in_answer_to AS request, max(0, answer.at - request.at) AS latency_ms
  FROM temp.capture AS answer
  LEFT JOIN (SELECT id, topic, actor, min(at) AS at FROM temp.capture WHERE event = 'sent' GROUP BY id) AS request
    ON request.id = answer.in_answer_to
  WHERE answer.kind = 'answer';

CREATE TEMP VIEW IF NOT EXISTS msg_traffic_requests AS
  SELECT topic, asker, responder, count(*) AS answers,
         min(latency_ms) FILTER (WHERE share >= 0.5) AS p50_ms, min(latency_ms) FILTER (WHERE share >= 0.99) AS p99_ms
  FROM (SELECT *, cume_dist() OVER (PARTITION BY topic, asker, responder, latency_ms IS NULL ORDER BY latency_ms) AS share
        FROM msg_traffic_answers)
  GROUP BY topic, asker, responder
  UNION ALL
  SELECT missed, NULL, NULL, NULL, NULL, NULL FROM msg_traffic_span WHERE missed IS NOT NULL
  ORDER BY answers DESC NULLS FIRST, topic, asker, responder;

-- Only a call says that it expects an answer. The age counts until the end of the capture, so a young request may still
-- have got one. After a gap, any request may have.
CREATE TEMP VIEW IF NOT EXISTS msg_traffic_unanswered AS
  SELECT topic, id, actor AS sender, ended_at - at AS age_ms
  FROM msg_traffic_span CROSS JOIN temp.capture
  WHERE missed IS NULL AND event = 'sent' AND kind <> 'answer'
    AND (topic IN (SELECT topic FROM msg_traffic_answers) OR map ->> '_call' IS 1)
    AND id NOT IN (SELECT in_answer_to FROM temp.capture WHERE kind = 'answer')
  UNION ALL
  SELECT missed, NULL, NULL, NULL FROM msg_traffic_span WHERE missed IS NOT NULL
  ORDER BY age_ms DESC NULLS FIRST, id;

CREATE TEMP VIEW IF NOT EXISTS msg_traffic_nodes AS
  SELECT actor AS node, sum(event = 'sent' AND kind <> 'answer') AS sent, sum(event = 'claimed') AS claimed,
         sum(event = 'done') AS finished, sum(kind = 'answer') AS answered
  FROM temp.capture WHERE actor IS NOT NULL GROUP BY actor
  UNION ALL
  SELECT missed, NULL, NULL, NULL, NULL FROM msg_traffic_span WHERE missed IS NOT NULL
  ORDER BY sent DESC NULLS FIRST, node;

-- Graphviz reads a JSON string as the same text, except that it also decodes entities such as &lt; in a label.
CREATE TEMP VIEW IF NOT EXISTS msg_traffic_graph AS
  WITH edges(node, topic, sends, word) AS MATERIALIZED (
    SELECT actor, topic, event = 'sent', event FROM temp.capture
    WHERE event IN ('sent', 'claimed', 'done') AND kind <> 'answer' AND actor IS NOT NULL
    UNION ALL
    SELECT responder, topic, 0, 'answered' FROM msg_traffic_answers
  ), vertices(kind, name, shape) AS (
    SELECT 'node ', node, 'ellipse' FROM edges UNION SELECT 'topic ', topic, 'box' FROM edges
  ), totals AS (
    SELECT json_quote('node ' || node) AS node, json_quote('topic ' || topic) AS topic, sends,
           count(*) || ' ' || word AS total
    FROM edges GROUP BY 1, 2, word
  ), lines(part, line) AS (
    SELECT 1, 'digraph traffic { rankdir=LR;'
    UNION ALL
    SELECT 2, '  label=' || json_quote(missed) || ';' FROM msg_traffic_span WHERE missed IS NOT NULL
    UNION ALL
    SELECT 3, '  ' || json_quote(kind || name) || ' [shape=' || shape
              || ', label=' || replace(json_quote(name), '&', '&amp;') || '];'
    FROM vertices
    UNION ALL
    SELECT 4, '  ' || iif(sends, node || ' -> ' || topic, topic || ' -> ' || node)
              || ' [label="' || group_concat(total, ', ') || '"];'
    FROM totals GROUP BY node, topic, sends
    UNION ALL
    SELECT 5, '}'
  )
  SELECT line FROM lines ORDER BY part, line;

SELECT 'The counts are partial ' || missed || '.' AS warning FROM msg_traffic_span WHERE missed IS NOT NULL;
