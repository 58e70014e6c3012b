<?php
// Symfony: `tags` tries the cache's tags, and `lock` the Lock component.

require __DIR__ . '/common.php';
require 'Symfony/Component/Cache/autoload.php';
require 'Symfony/Component/Lock/autoload.php';

use Symfony\Component\Cache\Adapter\RedisAdapter;
use Symfony\Component\Cache\Adapter\RedisTagAwareAdapter;
use Symfony\Component\Lock\LockFactory;
use Symfony\Component\Lock\Store\RedisStore;

function tags(Redis $redis): void
{
    $cache = new RedisTagAwareAdapter($redis, 'app');
    // The adapter only logs the server's errors.
    $cache->setLogger(new class extends Psr\Log\AbstractLogger {
        public function log($level, $message, array $context = []): void
        {
            fwrite(STDERR, "$message " . json_encode($context) . "\n");
            exit(1);
        }
    });
    $tags = ['a' => ['red'], 'b' => ['red', 'round'], 'c' => ['round'], 'd' => ['blue']];
    $cached = fn () => array_values(array_filter(array_keys($tags), $cache->hasItem(...)));

    foreach ($tags as $key => $ofKey) {
        expect(true, $cache->save($cache->getItem($key)->set("value $key")->tag($ofKey)->expiresAfter(600)));
    }
    expect('value b', $cache->getItem('b')->get());
    expect(true, $cache->invalidateTags(['red']));
    expect(['c', 'd'], $cached());
    expect(true, $cache->deleteItem('c'));
    expect(['d'], $cached());
    expect(true, $cache->clear());
    expect([], $cached());
}

function lock(Redis $redis): void
{
    $factory = new LockFactory(new RedisStore($redis));
    [$first, $second, $third] = array_map(fn () => $factory->createLock('app:report', 60), range(1, 3));

    expect([true, false, false], [$first->acquire(), $second->acquire(), $second->acquireRead()]);
    $first->refresh(120);
    expect([true, false], [$first->isAcquired(), $second->isAcquired()]);
    $first->release();
    expect([true, true, false], [$first->acquireRead(), $second->acquireRead(), $third->acquire()]);
    $first->release();
    $second->release();
    expect(true, $third->acquire());
}

$argv[1](RedisAdapter::createConnection(getenv('REDIS_URL')));
