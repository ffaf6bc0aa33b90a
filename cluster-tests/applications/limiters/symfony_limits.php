<?php
// Symfony's RateLimiter, which guards its logins, with its state and its lock in Redis.

use Symfony\Component\Cache\Adapter\RedisAdapter;
use Symfony\Component\Lock\LockFactory;
use Symfony\Component\Lock\Store\RedisStore;
use Symfony\Component\RateLimiter\RateLimiterFactory;
use Symfony\Component\RateLimiter\Storage\CacheStorage;

require 'Symfony/Component/Cache/autoload.php';
require 'Symfony/Component/Lock/autoload.php';
require 'Symfony/Component/RateLimiter/autoload.php';

$redis = new Redis();
$redis->connect(getenv('REDIS_HOST'), (int) getenv('REDIS_PORT'));
$limiters = new RateLimiterFactory(
    ['id' => 'login', 'policy' => 'fixed_window', 'limit' => 100, 'interval' => '1 day'],
    new CacheStorage(new RedisAdapter($redis)),
    new LockFactory(new RedisStore($redis)),
);
http_response_code($limiters->create($_GET['user'])->consume()->isAccepted() ? 200 : 429);
