-- Dead letters: rejected, or delivered max_attempts times without an acknowledgement.
SELECT msg_open('local', '{"sender_id":"worker","max_attempts":2}');
INSERT INTO msg_jobs(topic, value) VALUES ('import', 'broken line');
INSERT INTO msg_jobs(topic, value) VALUES ('import', 'poison');

SELECT value, msg_reject(id, 'not a CSV line', token) AS rejected FROM msg_claim('import');
SELECT value, attempts, msg_release(id, token) AS released FROM msg_claim('import');
SELECT value, attempts, msg_release(id, token) AS released FROM msg_claim('import');
SELECT count(*) AS "left to claim" FROM msg_claim('import', 10);
SELECT value, state, attempts, reason FROM msg_messages ORDER BY seq;

-- After the reason is mended: back to their topic, with fresh attempts.
SELECT msg_redrive('import') AS redriven;
CREATE TEMP TABLE job AS SELECT * FROM msg_claim('import', 10);
SELECT value, attempts FROM job;
INSERT INTO msg_acks(id, token) SELECT id, token FROM job;
