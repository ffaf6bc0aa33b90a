<?php
// Symfony with sessions in Redis. Each request locks its session, unless the query has `unlocked`.
// /me shares that lock.

use Symfony\Bundle\FrameworkBundle\FrameworkBundle;
use Symfony\Bundle\FrameworkBundle\Kernel\MicroKernelTrait;
use Symfony\Component\DependencyInjection\Loader\Configurator\ContainerConfigurator;
use Symfony\Component\HttpFoundation\Request;
use Symfony\Component\HttpFoundation\Response;
use Symfony\Component\HttpFoundation\Session\SessionInterface;
use Symfony\Component\HttpKernel\Kernel;
use Symfony\Component\Lock\LockFactory;
use Symfony\Component\Lock\LockInterface;
use Symfony\Component\Lock\Store\RedisStore;
use Symfony\Component\Routing\Loader\Configurator\RoutingConfigurator;
use Symfony\Component\Yaml\Yaml;

require 'Symfony/Bundle/FrameworkBundle/autoload.php';
require 'Symfony/Component/Lock/autoload.php';
require 'Symfony/Component/Yaml/autoload.php';

eval('trait CookieGuard {' . getenv('SETUP_5') . '}');

class Shop extends Kernel
{
    use CookieGuard;
    use MicroKernelTrait;

    public function registerBundles(): iterable
    {
        return [new FrameworkBundle()];
    }

    public function getProjectDir(): string
    {
        return getcwd();
    }

    // The instances share a folder, and each has its own node.
    public function getCacheDir(): string
    {
        return getcwd() . '/cache-' . getenv('HTTP_PORT');
    }

    protected function configureContainer(ContainerConfigurator $container): void
    {
        $container->extension('framework', [
            'secret' => 'only for this test',
            'session' => ['storage_factory_id' => 'session.storage.factory.native'],
        ]);
        $container->extension('framework', Yaml::parse(getenv('SETUP_4'))['framework']);
    }

    protected function configureRoutes(RoutingConfigurator $routes): void
    {
        $routes->add('page', '/{page}')->controller('kernel::page');
    }

    public function page(Request $request, string $page): Response
    {
        $session = $request->getSession();
        switch ($page) {
            case 'browse':
                $session->set('cart', 'book');
                return new Response('ok');
            case 'login':
                $session->start();
                $session->migrate(true);
                $session->set('user', $request->query->get('user'));
                $session->set('visits', 0);
                return me($session);
            case 'me':
                return me($session);
            case 'slow':
                $session->start();
                fread(fsockopen('127.0.0.1', $request->query->getInt('gate')), 1);
                // no break
            case 'visit':
                if ($session->has('user')) {
                    $session->set('visits', $session->get('visits') + 1);
                }
                return me($session);
            case 'logout':
                $session->start();
                $session->invalidate();
                return new Response('ok');
            default:
                return new Response('', 404);
        }
    }
}

function me(SessionInterface $session): Response
{
    return new Response($session->has('user') ? "{$session->get('user')} {$session->get('visits')}" : 'nobody');
}

// The tests send one request of a visitor at a time, so the lock must be free.
function lock(Request $request): LockInterface
{
    $redis = new Redis();
    $redis->connect(getenv('REDIS_HOST'), (int) getenv('REDIS_PORT'));
    $name = 'lock:' . $request->cookies->get('PHPSESSID', uniqid());
    $lock = (new LockFactory(new RedisStore($redis)))->createLock($name);
    if (!($request->getPathInfo() === '/me' ? $lock->acquireRead() : $lock->acquire()) || !$lock->isAcquired()) {
        throw new RuntimeException('the lock of the session is not free');
    }
    return $lock;
}

$request = Request::createFromGlobals();
$lock = $request->query->has('unlocked') ? null : lock($request);
$shop = new Shop('prod', false);
// As in a worker, an earlier request has booted the kernel, and its callback is gone.
$shop->boot();
header_register_callback(fn () => null);
$response = $shop->handle($request);
$lock?->release();
$response->send();
