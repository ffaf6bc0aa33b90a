<?php
// Laravel with sessions in Redis. Each route locks its session.

use Illuminate\Config\Repository;
use Illuminate\Foundation\Application;
use Illuminate\Http\Request;
use Illuminate\Session\Middleware\StartSession;

require 'Illuminate/autoload.php';

$app = new Application(getcwd());
$app->instance('config', new Repository([
    'database' => ['redis' => [
        'client' => 'phpredis',
        'default' => ['host' => getenv('REDIS_HOST'), 'port' => getenv('REDIS_PORT')],
    ]],
    'cache' => ['default' => 'redis', 'stores' => ['redis' => ['driver' => 'redis']]],
    'session' => [
        'driver' => 'redis',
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
    '/visit' => function () {
        if (session()->has('user')) {
            session()->increment('visits');
        }
        return me();
    },
    '/logout' => function () {
        session()->invalidate();
        return 'ok';
    },
];
foreach ($routes as $path => $action) {
    // A lock that is not released outlasts the wait of the next request.
    $app['router']->get($path, $action)->middleware(StartSession::class)->block(600, 10);
}
$app['router']->dispatch($request)->send();
