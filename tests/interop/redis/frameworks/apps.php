<?php
// Laravel and Symfony, as a program of run.py: apps.php PORT DIRECTORY

use Illuminate\{Cache as LaravelCache, Session as LaravelSession};
use Illuminate\Redis\Connections\PhpRedisConnection;
use Symfony\Component\{Cache\Adapter, Lock, RateLimiter, Semaphore};
use Symfony\Component\HttpFoundation\Session\Storage\Handler\RedisSessionHandler;

error_reporting(E_ALL & ~E_DEPRECATED);
foreach (['Cache', 'Redis', 'Session'] as $part) require_once "Illuminate/$part/autoload.php";
foreach (['Cache', 'HttpFoundation', 'Lock', 'RateLimiter', 'Semaphore'] as $part) {
    require_once "Symfony/Component/$part/autoload.php";
}

const ROUNDS = 5;
const RATE = 3;
const LEASE_S = 20;
define('PORT', (int) $argv[1]);
define('DIRECTORY', $argv[2]);

/** One web request, with its own connection. */
class Request extends Psr\Log\AbstractLogger implements Illuminate\Contracts\Redis\Factory
{
    public Redis $redis;
    public LaravelCache\Repository $cache;
    public Adapter\RedisTagAwareAdapter $pool;

    public function __construct()
    {
        $this->redis = new Redis();
        $this->redis->connect('127.0.0.1', PORT);
        $this->cache = new LaravelCache\Repository(new LaravelCache\RedisStore($this, 'laravel'));
        $this->pool = new Adapter\RedisTagAwareAdapter($this->redis, 'symfony');
        $this->pool->setLogger($this);
    }

    public function connection($name = null)
    {
        return new PhpRedisConnection($this->redis);
    }

    /** Symfony's cache only logs its failures. */
    public function log($level, $message, array $context = []): void
    {
        throw new RuntimeException($message);
    }

    /** phpredis returns false for an `ERR`, and the frameworks often ignore that. */
    public function confirm(): void
    {
        if ($error = $this->redis->getLastError()) throw new RuntimeException($error);
    }

    public function session(string $id): LaravelSession\Store
    {
        $handler = new LaravelSession\CacheBasedSessionHandler($this->cache, 60);
        return tap(new LaravelSession\Store('session', $handler, sha1($id)))->start();
    }
}

/** Claims a slot shared by all processes, and returns its path. A slot must be free. */
function claim(string $name, int $places): string
{
    $guard = fopen(DIRECTORY . '/guard', 'c');
    flock($guard, LOCK_EX);
    foreach (range(1, $places) as $place) {
        if (@mkdir($path = DIRECTORY . "/$name-$place")) return $path;
    }
    throw new AssertionError("$name admitted more than $places");
}

function hold(string $name, int $places, $lock): bool
{
    if (!$lock->acquire()) return false;
    $path = claim($name, $places);
    usleep(50_000);
    rmdir($path);
    $lock->release();
    return true;
}

/** Counts a request that a limiter has passed. A limiter that passes none makes no progress. */
function count_pass(Request $request, string $name, bool $passed): bool
{
    $request->confirm();
    if ($passed) claim($name, RATE);
    return file_exists(DIRECTORY . "/$name-1");
}

function jwt(string $id): string
{
    return str_pad('eyJhbGciOiJSUzI1NiJ9.', 1259, 'eyJzdWIi') . '.' . sha1($id);
}

// Each store can save an id, delete it, and read it.
$stores = [
    'Laravel session' => [
        fn ($it, $id) => tap($it->session($id))->put('user', $id)->save(),
        fn ($it, $id) => $it->session($id)->invalidate(),
        fn ($it, $id) => $it->session($id)->get('user'),
    ],
    'Laravel deny-list' => [
        fn ($it, $id) => $it->cache->put(jwt($id), $id, 3600),
        fn ($it, $id) => $it->cache->forget(jwt($id)),
        fn ($it, $id) => $it->cache->get(jwt($id)),
    ],
    'Symfony session' => [
        fn ($it, $id) => (new RedisSessionHandler($it->redis))->write($id, $id),
        fn ($it, $id) => tap(new RedisSessionHandler($it->redis))->open('', 'id')->destroy($id),
        fn ($it, $id) => (new RedisSessionHandler($it->redis))->read($id) ?: null,
    ],
    'Symfony tag-aware cache' => [
        fn ($it, $id) => $it->pool->save($it->pool->getItem($id)->set($id)->tag(['all', $id])),
        fn ($it, $id) => $it->pool->invalidateTags([$id]),
        fn ($it, $id) => $it->pool->getItem($id)->get(),
    ],
];

// Each app returns whether it has made progress.
$pid = getmypid();
$apps = [
    'Laravel lock' => fn ($it, $name) => hold($name, 1, $it->cache->lock($name, LEASE_S)),
    'Symfony lock' => function ($it, $name) {
        $factory = new Lock\LockFactory(new Lock\Store\RedisStore($it->redis, LEASE_S));
        return hold($name, 1, $factory->createLock($name, LEASE_S, false));
    },
    'Symfony semaphore' => function ($it, $name) {
        $factory = new Semaphore\SemaphoreFactory(new Semaphore\Store\RedisStore($it->redis));
        return hold($name, 2, $factory->createSemaphore($name, 2, 1, LEASE_S, false));
    },
    'Laravel throttle' => function ($it, $name) {
        $limiter = $it->connection()->throttle($name)->allow(RATE)->every(3600)->block(0);
        return count_pass($it, $name, $limiter->then(fn () => true, fn () => false));
    },
    // The next two limiters read and then write, so each process has its own key.
    'Laravel limiter' => function ($it, $name) use ($pid) {
        $limiter = new LaravelCache\RateLimiter($it->cache);
        return count_pass($it, "$name$pid", $limiter->attempt("$pid", RATE, fn () => true, 3600));
    },
    'Symfony limiter' => function ($it, $name) use ($pid) {
        $factory = new RateLimiter\RateLimiterFactory(
            ['id' => $name, 'policy' => 'fixed_window', 'limit' => RATE, 'interval' => '1 hour'],
            new RateLimiter\Storage\CacheStorage($it->pool),
        );
        return count_pass($it, "$name$pid", $factory->create("$pid")->consume()->isAccepted());
    },
];
$acknowledged = [];
foreach ($stores as $name => [$save, $delete]) {
    $apps[$name] = function ($it, $name) use ($save, $delete, &$acknowledged) {
        $id = bin2hex(random_bytes(8));
        $save($it, "kept-$id");
        $save($it, "deleted-$id");
        $delete($it, "deleted-$id");
        $it->confirm();
        $acknowledged[$name][] = $id;
        return true;
    };
}

$before = $after = array_fill_keys(array_keys($apps), 0);
while (min($after) < ROUNDS) {
    foreach ($apps as $name => $step) {
        if ($after[$name] >= ROUNDS) continue;
        $killed = file_exists(DIRECTORY . '/killed');
        try {
            $progressed = $step($request = new Request(), $name);
            $request->confirm();
            if ($progressed) $killed ? $after[$name]++ : $before[$name]++;
        } catch (Exception $error) {
            if ($before[$name] === 0) throw $error;
            echo "$name: {$error->getMessage()}\n";
        }
    }
    if (min($before) >= ROUNDS) touch(DIRECTORY . "/warm-$pid");
    usleep(random_int(0, 300_000));
}

$request = new Request();
foreach ($stores as $name => [, , $read]) {
    foreach ($acknowledged[$name] as $id) {
        if ($read($request, "kept-$id") !== "kept-$id") throw new AssertionError("$name lost $id");
        if ($read($request, "deleted-$id") !== null) throw new AssertionError("$name kept $id");
    }
}
$request->confirm();
printf("Laravel and Symfony: %d rounds before the kill, %d after\n", min($before), min($after));
