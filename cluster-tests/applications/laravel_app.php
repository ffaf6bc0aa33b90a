<?php
// Laravel with sessions in Redis. Each route locks its session, unless the query has `unlocked`.

use Illuminate\Config\Repository;
use Illuminate\Foundation\Application;
use Illuminate\Http\Request;
use Illuminate\Session\Middleware\StartSession;

require 'Illuminate/autoload.php';

// The queue and the cache use the default connection, whose socket does not exist here.
$own = ['REDIS_HOST' => getcwd() . '/own-redis.sock', 'REDIS_PORT' => 0];
$env = parse_ini_string(getenv('SETUP_3')) + $own;
$connections = eval('return [' . getenv('SETUP_2') . '];');
if (array_diff_assoc($own, $env) || isset($connections['default']) || isset($connections['cache'])) {
    throw new RuntimeException('the lines of the manual move the Redis of the application');
}

$app = new Application(getcwd());
$app->instance('config', new Repository([
    'database' => ['redis' => $connections + [
        'client' => 'phpredis',
        'default' => ['host' => $env['REDIS_HOST'], 'port' => $env['REDIS_PORT']],
    ]],
    'cache' => ['default' => 'redis', 'stores' => [
        'redis' => ['driver' => 'redis'],
        'locks' => ['driver' => 'redis', 'connection' => $env['SESSION_CONNECTION']],
    ]],
    'session' => [
        'driver' => $env['SESSION_DRIVER'],
        'connection' => $env['SESSION_CONNECTION'],
        'block_store' => 'locks',
        'cookie' => 'laravel_session',
        'lifetime' => 120,
        'expire_on_close' => false,
        'lottery' => [0, 1],
        'path' => '/',
        'domain' => null,
    ],
]));
$app->register(Illuminate\Redis\RedisServiceProvider::class);
$app->register(Illuminate\Cache\CacheServiceProvider::class);
$app->register(Illuminate\Session\SessionServiceProvider::class);
$request = Request::capture();
$app->instance('request', $request);

function me(): string
{
    return session()->has('user') ? session('user') . ' ' . session('visits') : 'nobody';
}

function visit(): string
{
    if (session()->has('user')) {
        session()->increment('visits');
    }
    return me();
}

$routes = [
    '/browse' => function () {
        session(['cart' => 'book']);
        return 'ok';
    },
    '/login' => function (Request $request) {
        session()->regenerate(true);
        session(['user' => $request->query('user'), 'visits' => 0]);
        return me();
    },
    '/me' => fn () => me(),
    '/visit' => fn () => visit(),
    '/slow' => function (Request $request) {
        fread(fsockopen('127.0.0.1', (int) $request->query('gate')), 1);
        return visit();
    },
    '/logout' => function () {
        session()->invalidate();
        return 'ok';
    },
];
foreach ($routes as $path => $action) {
    $route = $app['router']->get($path, $action)->middleware(StartSession::class);
    if (!$request->has('unlocked')) {
        // A lock that is not released outlasts the wait of the next request.
        $route->block(600, 10);
    }
}
$app['router']->dispatch($request)->send();
