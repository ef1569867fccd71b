<?php
// Large and busy tags of Symfony's cache, as a program of run.py: tags.php PORT DIRECTORY

use Symfony\Component\Cache\Adapter\RedisTagAwareAdapter;

error_reporting(E_ALL & ~E_DEPRECATED);
require_once 'Symfony/Component/Cache/autoload.php';

const ITEMS_PER_CALL = 500;
define('ITEMS', (int) (getenv('ITEMS') ?: 100_000));
define('PORT', (int) $argv[1]);
define('DIRECTORY', $argv[2]);

function check(bool $holds, string $failure): void
{
    if (!$holds) throw new AssertionError($failure);
}

function connect(): RedisTagAwareAdapter
{
    $redis = new Redis();
    $redis->connect('127.0.0.1', PORT);
    $redis->setOption(Redis::OPT_PREFIX, 'app:');
    return new RedisTagAwareAdapter($redis, 'tags');
}

function save(RedisTagAwareAdapter $pool, array $keys, string $tag): void
{
    foreach (array_chunk($keys, ITEMS_PER_CALL) as $chunk) {
        foreach ($pool->getItems($chunk) as $item) {
            // For a hit, Symfony assumes that the tag still lists the item.
            if (!$item->isHit()) $pool->saveDeferred($item->set('value')->tag($tag));
        }
        check($pool->commit(), "could not save the items of $tag");
    }
}

function count_hits(RedisTagAwareAdapter $pool, array $keys): int
{
    $hits = 0;
    foreach (array_chunk($keys, ITEMS_PER_CALL) as $chunk) {
        foreach ($pool->getItems($chunk) as $item) $hits += (int) $item->isHit();
    }
    return $hits;
}

$keys = array_map(fn ($number) => str_pad(sha1("$number"), 150, '_'), range(1, ITEMS));
$busyKeys = array_slice($keys, 0, 100);
$pool = connect();
save($pool, ['kept'], 'other');
save($pool, $keys, 'large');
check(count_hits($pool, $keys) === ITEMS, 'saved items are missing');

// Another process saves items again while their tag is invalidated, as after a cache miss.
if (pcntl_fork() === 0) {
    $writer = connect();
    for ($round = 0; is_dir(DIRECTORY) && !file_exists(DIRECTORY . '/invalidated'); $round++) {
        save($writer, [$busyKeys[$round % count($busyKeys)], "new$round"], 'large');
        clearstatcache();
    }
    exit;
}
$startedAt = microtime(true);
check($pool->invalidateTags(['large']), 'the invalidation has failed');
printf("Symfony: invalidated %d items in %d ms\n", ITEMS, 1000 * (microtime(true) - $startedAt));
touch(DIRECTORY . '/invalidated');
pcntl_wait($status);
check($status === 0, 'the writer has failed');
check(count_hits($pool, array_diff($keys, $busyKeys)) === 0, 'invalidated items remain');

check($pool->invalidateTags(['large']), 'the second invalidation has failed');
check(count_hits($pool, $busyKeys) === 0, 'items have lost their tag');
touch(DIRECTORY . '/warm-' . getmypid());

while (!file_exists(DIRECTORY . '/killed')) usleep(20_000);
while (count_hits($pool = connect(), ['kept']) === 0) usleep(50_000);
check(count_hits($pool, $keys) === 0, 'invalidated items have returned');
