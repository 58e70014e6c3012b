<?php
// Laravel: `queue`, `tags` or `throttle` tries that feature.

require __DIR__ . '/common.php';
require 'Illuminate/autoload.php';

use Illuminate\Cache\RedisStore;
use Illuminate\Cache\Repository;
use Illuminate\Container\Container;
use Illuminate\Queue\RedisQueue;
use Illuminate\Redis\RedisManager;

function queue(RedisManager $redis): void
{
    $queue = new RedisQueue($redis, 'default', retryAfter: 3, blockFor: 1);
    $queue->setContainer(new Container());
    $take = function (int $number, int $attempts) use ($queue) {
        $job = until("job $number", $queue->pop(...));
        expect([$number, $attempts], [$job->payload()['data'], $job->attempts()]);
        return $job;
    };

    $queue->bulk(['Job', 'Job'], 1);
    $queue->push('Job', 2);
    expect(3, $queue->size());
    $take(1, 1)->delete();
    $take(1, 1)->delete();
    $take(2, 1)->release();
    // A job that is neither deleted nor released comes back.
    $take(2, 2);
    $take(2, 3)->delete();
    $queue->later(1, 'Job', 3);
    $take(3, 1)->delete();
    expect([null, 0], [$queue->pop(), $queue->size()]);
}

function tags(RedisManager $redis): void
{
    $cache = new Repository(new RedisStore($redis, 'cache'));
    $cache->tags(['red', 'round'])->put('a', 'apple', 600);
    $cache->tags(['red'])->forever('b', 'brick');
    $cache->tags(['blue'])->put('c', 'cloud', 600);
    $cached = fn () => [
        $cache->tags(['red', 'round'])->get('a'),
        $cache->tags(['red'])->get('b'),
        $cache->tags(['blue'])->get('c'),
    ];

    expect(['apple', 'brick', 'cloud'], $cached());
    $cache->tags(['red'])->flush();
    expect([null, null, 'cloud'], $cached());
    // A flush also changes the tag's version, which would hide entries that it has failed to delete.
    expect([], $redis->keys('*:b'));
    expect(1, count($redis->keys('*:c')));
}

function throttle(RedisManager $redis): void
{
    $attempt = fn () => $redis->throttle('mail')->allow(3)->every(600)->block(0)->then(fn () => true, fn () => false);
    expect([true, true, true, false, false], array_map($attempt, range(1, 5)));
}

$url = parse_url(getenv('REDIS_URL'));
$argv[1](new RedisManager(new Container(), 'phpredis', [
    'options' => ['prefix' => 'app:'],
    'default' => [
        'scheme' => $url['scheme'] === 'rediss' ? 'tls' : 'tcp',
        'host' => $url['host'],
        'port' => $url['port'],
        'password' => $url['pass'] ?? null,
    ],
]));
