<?php
// PHP with the session handler of phpredis. If the variable LOCKS is set, it locks its sessions.

// phpredis reports a failed write or lock only as a notice or warning.
set_error_handler(function (int $level, string $message): bool {
    error_log($message);
    http_response_code(500);
    return true;
});
ini_set('log_errors', '1');
ini_set('error_log', '/dev/stderr');
eval(str_replace('try {', 'try {' . (getenv('LOCKS') ? getenv('SETUP_1') : ''), getenv('SETUP_0')));

function me(): string
{
    return isset($_SESSION['user']) ? "{$_SESSION['user']} {$_SESSION['visits']}" : 'nobody';
}

$answer = 'ok';
switch (parse_url($_SERVER['REQUEST_URI'], PHP_URL_PATH)) {
    case '/browse':
        $_SESSION['cart'] = 'book';
        break;
    case '/login':
        session_regenerate_id(true);
        $_SESSION['user'] = $_GET['user'];
        $_SESSION['visits'] = 0;
        $answer = me();
        break;
    case '/me':
        $answer = me();
        break;
    case '/slow':
        fread(fsockopen('127.0.0.1', (int) $_GET['gate']), 1);
        // no break
    case '/visit':
        if (isset($_SESSION['user'])) {
            $_SESSION['visits']++;
        }
        $answer = me();
        break;
    case '/logout':
        session_destroy();
        break;
    default:
        http_response_code(404);
}
session_write_close();
header('Content-Type: text/plain');
echo $answer;
