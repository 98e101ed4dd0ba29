-- A worker and a responder in SQL. Without idle_ms they run until Ctrl-C.
CREATE TABLE stock(item TEXT PRIMARY KEY, kg INTEGER CHECK (kg >= 0));
INSERT INTO stock VALUES ('rice', 10), ('tea', 1);
INSERT INTO msg_policies(topic, max_attempts, backoff_ms) VALUES ('orders', 5, '10m');
INSERT INTO msg_jobs(topic, value) VALUES ('orders', '{"item":"rice","kg":4}'), ('orders', '{"item":"tea","kg":2}');

-- There is too little tea, so that job alone is undone and retried later.
SELECT msg_work('orders', 'UPDATE stock SET kg = kg - (:value ->> ''kg'') WHERE item = :value ->> ''item''',
                '{"idle_ms":0}') AS done;
SELECT value, state, attempts, reason FROM msg_jobs;

-- Ask several questions at once, and collect the answers afterwards.
CREATE TEMP TABLE asked AS SELECT item, msg_enqueue('stock', item) AS id FROM stock;
SELECT msg_serve('stock', 'SELECT kg FROM stock WHERE item = :value', '{"idle_ms":0}') AS answered;
SELECT item, msg_answers(id) AS kg FROM asked ORDER BY item;
