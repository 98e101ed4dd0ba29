#!/usr/bin/env bash
# run.sh: the main job on real input, through the sqlite3 shell, in a temp directory (`make run`).
# MSG_SO: path of msg.so; SQLITE3: the shell; ISO_CODES: directory of Debian's iso-codes lists.
# DEMO_TARGET: where the messages are kept; `local` (default), or an empty MongoDB database.
# DEMO_REPORT: where the HTML report is written; queues.html beside msg.so by default.
# Exits non-zero when a count is wrong.
set -euo pipefail
here=$(cd "$(dirname "$0")" && pwd)
msg_so=${MSG_SO:-$here/../../build/msg.so}
sqlite3=${SQLITE3:-sqlite3}
iso_codes=${ISO_CODES:-/usr/share/iso-codes/json}
export MSG_TARGET=${DEMO_TARGET:-local}
target=local
[[ $MSG_TARGET == local ]] || target=env:MSG_TARGET # A connection string may hold a password.
work=$(mktemp -d)
trap 'kill $(jobs -p) 2>/dev/null || true; rm -rf "$work"' EXIT
db=$work/demo.db
began=$SECONDS
export MONGOC_DISABLE_SHM=1 # else whoever gets the process id of one that was killed prints a warning

bold='' dim='' plain=''
[[ -t 1 ]] && bold=$'\e[1m' dim=$'\e[2m' plain=$'\e[0m'

title() { printf '\n%s%s%s\n' "$bold" "$*" "$plain"; }
note() { printf '%s\n' "$*"; }
# shell [OPTION...]: sqlite3 on the demo's file with the extension loaded, as `make shell` does.
shell() { "$sqlite3" -batch -bail -cmd ".load '$msg_so'" -cmd '.timeout 10000' "$@" "$db"; }
# show WHO SQL: print the statements as typed.
show() {
  local line
  while IFS= read -r line; do printf '%s%s>%s %s\n' "$dim" "$1" "$plain" "$line"; done <<<"${2#$'\n'}"
}
# run WHO SQL: print the statements, then run them in the folder of the SQL scripts.
run() {
  show "$1" "$2"
  shell -box -cmd ".cd '$here/..'" <<<"$2"
}
# value SQL: one value, silently.
value() { shell <<<"$1"; }
check() { # check WHAT GOT WANTED
  if [[ $2 == "$3" ]]; then
    printf '  ok     %-46s %s\n' "$1" "$2"
  else
    printf '  WRONG  %-46s %s, not %s\n' "$1" "$2" "$3"
    failed=1
  fi
}
failed=0

title "1. Send: every entry of Debian's iso-codes lists, and one message each, in one transaction"
note "Each row of the application remembers the id of its message. Nobody sees either before COMMIT."
run main "
PRAGMA journal_mode = WAL;
SELECT msg_sample() > 0 AS monitoring;
CREATE TABLE entry(list TEXT, code TEXT, name TEXT, message TEXT UNIQUE,
                   PRIMARY KEY(list, code));
BEGIN;
INSERT INTO entry(list, code, name, message)
  WITH file AS MATERIALIZED (
    SELECT replace(replace(name, '$iso_codes/iso_', ''), '.json', '') AS list,
           CAST(readfile(name) AS TEXT) AS content
    FROM fsdir('$iso_codes') WHERE name GLOB '*/iso_*.json')
  SELECT list, coalesce(e.value ->> 'code', e.value ->> 'alpha_4', e.value ->> 'alpha_3'),
         e.value ->> 'name', msg_enqueue('iso', e.value)
  FROM file, json_each(content, '\$.\"' || list || '\"') AS e;
SELECT list, count(*) AS entries, min(name) AS first FROM entry GROUP BY list;
COMMIT;
SELECT topic, depth, ready FROM msg_topics;"
total=$(value 'SELECT count(*) FROM entry')
check "messages waiting, one an entry" "$(value "SELECT depth FROM msg_topics WHERE topic = 'iso'")" "$total"

title "2. Work: two other processes at the same time"
note "A claim is a lease of 30 s; what is written down and what is acknowledged commit together."
value 'CREATE TABLE got(worker INTEGER, message TEXT, name TEXT)' # note: no UNIQUE, so that a double would show
work_sql() { # work_sql WORKER
  echo "SELECT msg_work('iso', 'INSERT INTO got VALUES ($1, :id, :value ->> ''name'')',"
  echo "                json_object('max', $per_sample, 'idle_ms', 0));"
}
per_sample=500
show "worker 1" "SELECT msg_open('$target');"
show "worker 1" "$(work_sql 1)"
worker() { # It takes a sample between calls, and makes enough calls to do all the work alone.
  {
    echo "SELECT msg_open('$target') IS NULL;"
    for ((i = 0; i < total; i += per_sample)); do
      echo 'SELECT msg_sample() IS NULL;'
      work_sql "$1"
    done
  } | shell >"$work/worker$1.acks"
}
worker 1 & one=$!
worker 2 & two=$!
wait "$one"
wait "$two"
run main "
SELECT worker, count(*) AS messages, count(DISTINCT message) AS different, min(name) AS first
  FROM got GROUP BY worker;
SELECT topic, depth FROM msg_topics;"
acks=$(awk '{ n += $1 } END { print n + 0 }' "$work"/worker?.acks)
check "written down by the workers" "$(value 'SELECT count(*) FROM got')" "$total"
check "different messages among them" "$(value 'SELECT count(DISTINCT message) FROM got')" "$total"
check "entries whose message came exactly once" \
  "$(value 'SELECT count(*) FROM entry JOIN (SELECT message, count(*) AS times FROM got GROUP BY message) USING (message)
            WHERE times = 1')" "$total"
check "acknowledged" "$acks" "$total"
check "still waiting" "$(value "SELECT count(*) FROM msg_messages WHERE topic = 'iso'")" 0

title "3. Ask and answer: one process knows the names of countries, another asks"
questions=(DEU JPN BRA XXX) # The last one has no name, so its answer is NULL.
answer="
SELECT msg_serve('country.name',
                 'SELECT name FROM entry WHERE list = ''3166-1'' AND code = :value',
                 json_object('max', ${#questions[@]}, 'idle_ms', '30s'));"
show atlas "SELECT msg_open('$target', '{\"sender_id\":\"atlas\"}');"
show atlas "$answer"
{
  echo "SELECT msg_open('$target', '{\"sender_id\":\"atlas\"}');"
  echo "$answer"
  echo 'SELECT msg_close();'
} | shell >"$work/atlas.out" & atlas=$!
answers=()
for code in "${questions[@]}"; do
  ask="SELECT msg_call('country.name', '$code', '30s');"
  show main "$ask"
  answers+=("$(shell -nullvalue NULL <<<"$ask")")
  note "${answers[-1]}"
done
wait "$atlas"
check "answers" "${answers[*]}" "Germany Japan Brazil NULL"

title "4. What cannot be done is kept with a reason; what is for later waits"
run main "
SELECT msg_enqueue('iso', 'not an entry') IS NOT NULL AS sent;
SELECT msg_reject(id, 'no such list', token) AS rejected FROM msg_claim('iso');
SELECT msg_enqueue('iso.report', 'tomorrow', '{\"delay_ms\":86400000}') IS NOT NULL AS sent;
SELECT topic, value, state, reason, attempts FROM msg_messages WHERE exclusive;
SELECT name, value FROM msg_stats WHERE value > 0;"
check "dead letters" "$(value 'SELECT sum(dead) FROM msg_topics')" 1

title "5. Follow a job: a summary waits for a set of counts, one of which fails at first"
note "The history keeps each attempt with its result or error. The summary runs after the last count."
count="SELECT CASE WHEN :value = ''639-3'' AND :attempts = 1 THEN json(''not json'')
               ELSE (SELECT count(*) FROM entry WHERE list = :value) END"
run main "
INSERT INTO msg_policies(topic, keep_ms, backoff_ms) VALUES ('lists.*', '7d', 0);
CREATE TABLE summary(job TEXT);
BEGIN;
INSERT INTO msg_jobs(topic, value, part_of)
  SELECT DISTINCT 'lists.count', list, 'counts' FROM entry;
INSERT INTO summary SELECT msg_enqueue('lists.sum', NULL, '{\"wait_for\":\"counts\"}');
COMMIT;
SELECT * FROM msg_sets;
SELECT msg_status(job) ->> 'state' AS summary FROM summary;"
check "the summary before the counts" "$(value "SELECT msg_status(job) ->> 'state' FROM summary")" blocked
run worker "
SELECT msg_work('lists.count',
  '$count',
  '{\"idle_ms\":0}') AS counted;
SELECT msg_work('lists.sum',
  'SELECT sum(result) FROM msg_runs WHERE topic = ''lists.count''',
  '{\"max\":1, \"idle_ms\":\"30s\"}') AS summed;"
run main "
SELECT value, attempt, outcome, result, error FROM msg_runs
  WHERE topic = 'lists.count' AND value LIKE '639%';
SELECT msg_status(job) ->> 'state' AS state, msg_status(job) ->> 'result' AS result
  FROM summary;"
check "failed attempts" "$(value "SELECT count(*) FROM msg_runs WHERE outcome = 'failed'")" 1
check "the summary's result" "$(value "SELECT msg_status(job) ->> 'result' FROM summary")" "$total"

title "6. Publish and subscribe: two services each handle every event, although they start later"
note "The publisher does not know the services. Each subscription turns an event into a job of its own."
run main "
CREATE TABLE handled(service TEXT, event TEXT, topic TEXT, name TEXT);
INSERT OR IGNORE INTO msg_subscriptions(name, topic)
  VALUES ('billing', 'market.*'), ('shipping', 'market.opened');"
run publisher "
INSERT INTO msg_messages(topic, value)
  SELECT 'market.opened', name FROM entry WHERE list = '3166-1';"
countries=$(value "SELECT count(*) FROM entry WHERE list = '3166-1'")
for service in billing shipping; do
  run "$service" "
SELECT msg_work('$service',
                'INSERT INTO handled VALUES (:topic, :event_id, :event_topic, :value)',
                json_object('idle_ms', 0)) AS handled;"
  check "events handled by $service, and different ones" \
    "$(value "SELECT count(*), count(DISTINCT event) FROM handled WHERE service = '$service'")" "$countries|$countries"
done

title "7. Send a direct message: it waits in the lane of its recipient, and nobody else gets it"
run main "
SELECT msg_send('greeting', 'hello', '{\"recipient\":\"atlas\", \"ttl_ms\":\"5m\"}') AS id;
SELECT owner, depth FROM msg_lanes WHERE owner = 'atlas';"
await_greeting() { # await_greeting NODE TIMEOUT WANTED
  local got sql="
SELECT msg_open('$target', '{\"sender_id\":\"$1\"}');
SELECT msg_await('greeting', '$2') ->> 'value';"
  show "$1" "$sql"
  got=$(shell -nullvalue NULL <<<"$sql SELECT msg_close();" | sed -n 2p)
  check "direct message received by $1" "$got" "$3"
}
await_greeting bystander 200ms NULL
await_greeting atlas 30s hello

title "8. Look inside"
run main "
SELECT msg_open('$target', '{\"sender_id\":\"inspector\"}') AS node;
SELECT queue, depth, ready, delayed, claimed, dead, broadcasts, oldest_age_ms FROM msg_queues;
SELECT topic, depth, ready, delayed, claimed, dead, broadcasts, oldest_age_ms FROM msg_topics;
.mode box --wrap 40 --ww
SELECT node, implementation, layout, alive FROM msg_participants;
.read msg_views.sql
SELECT * FROM msg_check;"

title "9. Look back: the workers recorded samples"
report=${DEMO_REPORT:-$(cd "$(dirname "$msg_so")" && pwd)/queues.html}
run main "
SELECT msg_sample() > 0 AS sampled;
SELECT topic, sum(sent) AS sent, sum(acked) AS acked, max(wait_p99_ms) AS wait_p99_ms
  FROM msg_history GROUP BY topic;"
check "acknowledgements in the history" "$(value "SELECT sum(acked) FROM msg_history WHERE topic = 'iso'")" "$total"
value 'SELECT msg_report()' >"$report"

title "$( ((failed)) && echo "FAILED" || echo "Done"): $total messages, each exactly once, in $((SECONDS - began)) s"
note "Depth of 'iso': $(value "SELECT msg_sparkline(depth, 60) FROM msg_history WHERE topic = 'iso'")"
note "Report: ${report#"$PWD"/}"
note "Next: make shell FILE=..., and the scripts in sql/examples/, each in a new file."
if [[ $target == local ]]; then
  note "To see the same demonstration on a temporary MongoDB server: make run-mongodb"
fi
exit "$failed"
