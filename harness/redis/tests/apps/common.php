<?php
// What the PHP applications share. Each takes its server from REDIS_URL.

set_error_handler(function (int $level, string $message, string $file, int $line) {
    if (error_reporting() & $level & ~E_DEPRECATED) {
        throw new ErrorException($message, 0, $level, $file, $line);
    }
});

function expect(mixed $expected, mixed $found): void
{
    if ($expected !== $found) {
        throw new Exception('expected ' . json_encode($expected) . ', but found ' . json_encode($found));
    }
}

function until(string $what, callable $condition): mixed
{
    for ($deadline = time() + 60; !($found = $condition()); usleep(20_000)) {
        if (time() > $deadline) {
            throw new Exception("waited 60 s for $what");
        }
    }
    return $found;
}
