-- msg_java_nodes.sql asks the Java nodes of a queue on MongoDB what they serve. Load msg, and .read this file.
-- It sends one broadcast and waits two seconds, so it needs the role readWrite and a node that is not read-only.
--
--   msg_java_nodes    has a row for each Java node, also if it has not answered.
--   msg_java_answers  keeps the whole answers until you read this file again.

-- The level ALL would also put each node's configuration, with its login name, on the queue.
DROP TABLE IF EXISTS temp.msg_java_answers;
CREATE TEMP TABLE msg_java_answers AS
  SELECT sender AS node, sender_host AS host, map
  FROM msg_request('morphium.status_info', 'MESSAGING_ONLY', '2s', '{"answers": 10000, "ttl_ms": "30s"}');

-- Only the nodes of sqlite-msg have a process id, and they answer with their version.
CREATE TEMP VIEW IF NOT EXISTS msg_java_nodes AS
  WITH listed AS MATERIALIZED (
    SELECT node, host, alive FROM msg_participants WHERE pid IS NULL
  ), answers AS MATERIALIZED (
    SELECT * FROM temp.msg_java_answers WHERE map ->> '$."sqlite_msg.version"' IS NULL GROUP BY node
  )
  SELECT node, coalesce(nullif(listed.host, ''), answers.host) AS host, alive, answers.node IS NOT NULL AS answered,
         iif(map IS NULL, NULL,
             (SELECT json_group_array(key)
              FROM (SELECT key FROM json_each(map, '$.message_listeners_by_name')
                    WHERE key <> 'morphium.status_info' ORDER BY key))) AS topics,
         map ->> '$."jvm.heap.used"' AS heap_used, map ->> '$."jvm.heap.max"' AS heap_max,
         map ->> '$."jvm.threads.active"' AS threads, map ->> '$."jvm.version"' AS java
  FROM (SELECT node FROM listed UNION SELECT node FROM answers)
  LEFT JOIN listed USING (node) LEFT JOIN answers USING (node)
  ORDER BY node;
