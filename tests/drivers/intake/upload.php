<?php

// This program records uploads with PDO. Each argument is commit:PATH or rollback:PATH.

declare(strict_types=1);

$db = new PDO('sqlite:shop.db');
foreach (array_slice($argv, 1) as $argument) {
    [$ending, $path] = explode(':', $argument);
    $db->beginTransaction();
    $db->prepare('INSERT INTO uploads VALUES (?)')->execute([$path]);
    $db->prepare("INSERT INTO outgoing_jobs(topic, value) VALUES ('uploads', ?)")->execute([$path]);
    $db->$ending();
}
