-- A recurring job. Its next tick is long past, as after downtime, so one missed tick runs.
INSERT INTO msg_schedules(name, schedule, topic, value, next_at)
VALUES ('archive', '@yearly', 'maintenance', 'archive the orders', '2020-01-01');
SELECT value FROM msg_claim('maintenance', 10);
SELECT name, strftime('%m-%d %H:%M', next_at / 1000, 'unixepoch') AS next FROM msg_schedules;

-- A named lock keeps other nodes out while the work lasts.
SELECT msg_lock('orders', '10m') AS fence;
SELECT msg_unlock('orders') AS was_held;
