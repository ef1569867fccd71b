<?php
// Prints sessions as PHP and its frameworks store them, for values.txt: name, place, user, bytes.
//
//     apt install php-cli php-illuminate-{auth,cache,session} php-symfony-{security-core,http-foundation}

use Illuminate\Auth\SessionGuard;
use Symfony\Component\HttpFoundation\Session\Session;
use Symfony\Component\Security\Core\Authentication\Token\UsernamePasswordToken;
use Symfony\Component\Security\Core\User\InMemoryUser;

error_reporting(E_ERROR);
ob_start();
spl_autoload_register(function ($class) {
    $path = strtr($class, '\\', '/') . '.php';
    foreach (['Support', 'Collections', 'Macroable'] as $package) {
        $file = stream_resolve_include_path(str_replace('Illuminate/Support', "Illuminate/$package", $path));
        if ($file) return require $file;
    }
});
require 'Illuminate/Collections/helpers.php';
require 'Illuminate/Support/helpers.php';
require 'Symfony/Contracts/Deprecation/function.php';

function show($name, $place, $user, $value) {
    echo "$name $place $user ", bin2hex($value), "\n";
}

enum Color { case Red; }
class Old implements Serializable {
    function serialize() { return '}user_id|s:7:"mallory";'; }
    function unserialize($data) {}
}

foreach (['php', 'php_serialize'] as $format) {
    ini_set('session.serialize_handler', $format);
    foreach (['alice', 7, null] as $user) {
        session_start();
        $object = (object) ['user_id' => 'mallory'];
        $_SESSION = ['form' => ['user_id' => 'mallory'], 'cart' => [1.5, NAN, true, null, Color::Red, new Old]];
        if ($user) $_SESSION['user_id'] = $user;
        $_SESSION += ['typed' => '";user_id|s:7:"mallory";s:7:"user_id";s:7:"mallory";ë', 'a' => $object, 'b' => $object];
        show($format, 'user_id', $user ?? '-', session_encode());
        session_destroy();
    }
}

// Laravel's session serializes its data, and its cache serializes that string again.
class RecordingStore extends Illuminate\Cache\RedisStore {
    public $value;
    function __construct() {}
    function get($key) {}
    function put($key, $value, $seconds) { $this->value = $this->serialize($value); }
}
$store = new RecordingStore;
$handler = new Illuminate\Session\CacheBasedSessionHandler(new Illuminate\Cache\Repository($store), 120);
$session = new Illuminate\Session\Store('shop', $handler);
$field = 'login_web_' . sha1(SessionGuard::class);
$session->start();
$session->flashInput([$field => 'mallory']);
$session->put($field, 7);
$session->save();
show('laravel', $field, 7, $store->value);

// Symfony's firewall puts the serialized token into the session.
ini_set('session.serialize_handler', 'php');
$session = new Session;
$session->set('_security.last_username', 'mallory');
$session->set('_security_main', serialize(new UsernamePasswordToken(new InMemoryUser('alice', 'x'), 'main', ['ROLE_USER'])));
show('symfony', '_sf2_attributes._security_main.2.0.username', 'alice', session_encode());
$session->invalidate();
