<?php
// Laravel's RateLimiter, which guards its logins, and Redis::throttle.

use Illuminate\Cache\RateLimiter;
use Illuminate\Cache\RedisStore;
use Illuminate\Cache\Repository;
use Illuminate\Redis\RedisManager;

require 'Illuminate/autoload.php';

$server = ['host' => getenv('REDIS_HOST'), 'port' => getenv('REDIS_PORT')];
$redis = new RedisManager(null, 'phpredis', ['default' => $server]);
$user = $_GET['user'];

if (parse_url($_SERVER['REQUEST_URI'], PHP_URL_PATH) === '/laravel-throttle') {
    $hasPassed = $redis->throttle($user)->allow(100)->every(900)->block(0)->then(fn () => true, fn () => false);
} else {
    $limiter = new RateLimiter(new Repository(new RedisStore($redis)));
    $hasPassed = $limiter->attempt($user, 100, fn () => true, 900);
}
http_response_code($hasPassed ? 200 : 429);
