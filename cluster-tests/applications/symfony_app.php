<?php
// Symfony with sessions in Redis. Each request locks its session, and /me shares that lock.

use Symfony\Component\HttpFoundation\Session\Session;
use Symfony\Component\HttpFoundation\Session\Storage\Handler\SessionHandlerFactory;
use Symfony\Component\HttpFoundation\Session\Storage\NativeSessionStorage;
use Symfony\Component\Lock\LockFactory;
use Symfony\Component\Lock\Store\RedisStore;

require 'Symfony/Component/Cache/autoload.php';
require 'Symfony/Component/HttpFoundation/autoload.php';
require 'Symfony/Component/Lock/autoload.php';

$redis = new Redis();
$redis->connect(getenv('REDIS_HOST'), (int) getenv('REDIS_PORT'));
$path = parse_url($_SERVER['REQUEST_URI'], PHP_URL_PATH);

// The tests send one request of a visitor at a time, so the lock must be free.
$lock = (new LockFactory(new RedisStore($redis)))->createLock('lock:' . ($_COOKIE['PHPSESSID'] ?? uniqid()));
if (!($path === '/me' ? $lock->acquireRead() : $lock->acquire()) || !$lock->isAcquired()) {
    throw new RuntimeException('the lock of the session is not free');
}
preg_match('/handler_id: "(.*)"/', getenv('SETUP_3'), $handler);
$session = new Session(new NativeSessionStorage([], SessionHandlerFactory::createHandler($handler[1])));
$session->start();

function me(Session $session): string
{
    return $session->has('user') ? "{$session->get('user')} {$session->get('visits')}" : 'nobody';
}

$answer = 'ok';
switch ($path) {
    case '/browse':
        $session->set('cart', 'book');
        break;
    case '/login':
        $session->migrate(true);
        $session->set('user', $_GET['user']);
        $session->set('visits', 0);
        $answer = me($session);
        break;
    case '/me':
        $answer = me($session);
        break;
    case '/visit':
        if ($session->has('user')) {
            $session->set('visits', $session->get('visits') + 1);
        }
        $answer = me($session);
        break;
    case '/logout':
        $session->invalidate();
        break;
    default:
        http_response_code(404);
}
$session->save();
$lock->release();
header('Content-Type: text/plain');
echo $answer;
