<?php

// This worker stores the checksum of each uploaded file.
// Run: php -d sqlite3.extension_dir=FOLDER/OF/THE/EXTENSION worker.php

declare(strict_types=1);

// querySingle() runs the claim once. query() would run it twice, and drop the first job.
const CLAIM = "SELECT id, token, value FROM msg_claim('uploads', 1, NULL, '1s') WHERE renew = 1";
const RETRY = "INSERT OR IGNORE INTO msg_acks(id, token, action, error) VALUES (?, ?, 'retry', ?)";

/** Runs a statement once. Fetching from its result would run it again. */
function run(SQLite3 $db, string $sql, string ...$values): void
{
    $statement = $db->prepare($sql);
    foreach ($values as $index => $value) {
        $statement->bindValue($index + 1, $value);
    }
    $statement->execute();
}

/** Does the slow work first, which may outlast the lease, and then commits its row with the acknowledgement. */
function handle(SQLite3 $db, string $id, string $token, string $path): void
{
    $checksum = hash_file('sha256', $path) ?: throw new RuntimeException("Cannot read $path.");
    $db->exec('BEGIN IMMEDIATE');
    run($db, 'INSERT INTO checksums VALUES (?, ?)', $path, $checksum);
    run($db, 'INSERT INTO msg_acks(id, token) VALUES (?, ?)', $id, $token); // This fails if the claim was lost.
    $db->exec('COMMIT');
}

function settle(SQLite3 $db, string $id, string $token, mixed $value): void
{
    try {
        handle($db, $id, $token, $value);
    } catch (Throwable $failure) {
        $db->exec('SAVEPOINT failed; ROLLBACK'); // ROLLBACK alone fails if no transaction is open.
        run($db, RETRY, $id, $token, $failure->getMessage());
    } finally {
        // If the job could not be settled, this ends the renewal so that the job returns.
        run($db, 'SELECT msg_claim_timeout(?, ?, 0)', $id, $token);
    }
}

$stopping = false;
pcntl_async_signals(true);
foreach ([SIGTERM, SIGINT] as $signal) {
    pcntl_signal($signal, function () use (&$stopping): void {
        $stopping = true;
    });
}

$db = new SQLite3('shop.db');
$db->enableExceptions(true);
$db->busyTimeout(3_600_000); // A finished job waits up to an hour for a locked file.
$db->loadExtension('msg.so');
$db->exec('CREATE TABLE IF NOT EXISTS checksums(path TEXT, sha256 TEXT)');

while (!$stopping) {
    try {
        if ($job = $db->querySingle(CLAIM, true)) {
            settle($db, ...$job);
        }
    } catch (Exception $error) {
        error_log($error->getMessage());
        sleep(1);
    }
}
$db->close();
