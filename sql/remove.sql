-- remove.sql: drops every table of the extension from a file, with their indexes and triggers.
--
--   $ sqlite3 shop.db < sql/remove.sql
--
-- Stop all programs that use the file first, and do not load the extension. The script changes nothing while any queue
-- of the file has an unfinished job or a dead letter, or while the outbox has entries.
-- docs/operations/backup.md has all steps.
.bail on
.timeout 10000
BEGIN IMMEDIATE;

-- A file may lack either table, and the checks need both.
CREATE TABLE IF NOT EXISTS main.msg_store_message(exclusive, state, delete_at);
CREATE TABLE IF NOT EXISTS main.msg_store_outbox(seq);

-- Only a trigger can raise an error. A job that has expired does not count, unless it is claimed (6) or dead (7).
CREATE TEMP TABLE msg_removal(started);
CREATE TEMP TRIGGER msg_removal_check BEFORE INSERT ON msg_removal BEGIN
  SELECT RAISE(ROLLBACK, 'Nothing was removed, because the file has jobs. Finish them, or save and delete them, in each queue of msg_queues.')
  FROM main.msg_store_message
  WHERE exclusive AND (state IN (6, 7) OR delete_at IS NULL OR delete_at > 1000 * unixepoch());
  SELECT RAISE(ROLLBACK, 'Nothing was removed, because the outbox has entries. Open their queue on MongoDB and call msg_flush().')
  FROM main.msg_store_outbox;
END;
INSERT INTO temp.msg_removal VALUES (1);
DROP TABLE temp.msg_removal;

-- The names are exact, because a pattern could match a table of the application.
DROP TABLE IF EXISTS main.msg_store;
DROP TABLE IF EXISTS main.msg_store_claim;
DROP TABLE IF EXISTS main.msg_store_counter;
DROP TABLE IF EXISTS main.msg_store_dependency;
DROP TABLE IF EXISTS main.msg_store_depth;
DROP TABLE IF EXISTS main.msg_store_depth_message;
DROP TABLE IF EXISTS main.msg_store_depth_sender;
DROP TABLE IF EXISTS main.msg_store_destination;
DROP TABLE IF EXISTS main.msg_store_floor;
DROP TABLE IF EXISTS main.msg_store_holder;
DROP TABLE IF EXISTS main.msg_store_key;
DROP TABLE IF EXISTS main.msg_store_lane;
DROP TABLE IF EXISTS main.msg_store_lapsed;
DROP TABLE IF EXISTS main.msg_store_listener;
DROP TABLE IF EXISTS main.msg_store_message;
DROP TABLE IF EXISTS main.msg_store_node;
DROP TABLE IF EXISTS main.msg_store_outbox;
DROP TABLE IF EXISTS main.msg_store_progress;
DROP TABLE IF EXISTS main.msg_store_ready;
DROP TABLE IF EXISTS main.msg_store_record;
DROP TABLE IF EXISTS main.msg_store_run;
DROP TABLE IF EXISTS main.msg_store_seen;
DROP TABLE IF EXISTS main.msg_store_step;
DROP TABLE IF EXISTS main.msg_store_undecided;
COMMIT;
