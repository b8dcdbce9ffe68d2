<?php
// usage: amqp.php HOST PORT USER PASSWORD VHOST QUEUE. Prints the results and errors of the client,
// which is PHP's extension for librabbitmq.
function code(string $text): string
{
    return explode(':', explode(' - ', $text)[1])[0];
}

[, $host, $port, $user, $password, $vhost, $queue] = $argv;
$connection = new AMQPConnection(['host' => $host, 'port' => $port, 'login' => $user, 'password' => $password, 'vhost' => $vhost]);
$connection->connect();
[$confirming, $plain, $other] = [new AMQPChannel($connection), new AMQPChannel($connection), new AMQPChannel($connection)];
$confirming->confirmSelect();
$confirming->setConfirmCallback(
    function ($tag, $multiple) { echo "confirmed=yes\n"; return false; },
    function ($tag, $multiple, $requeue) use (&$returned) { echo "refused=nacked $returned\n"; return false; }
);
$confirming->setReturnCallback(function ($code, $text) use (&$returned) { $returned = $code . ' ' . code($text); return true; });
function exchange(AMQPChannel $channel): AMQPExchange
{
    return new AMQPExchange($channel);
}
function queue(AMQPChannel $channel, string $name): AMQPQueue
{
    $q = new AMQPQueue($channel);
    $q->setName($name);
    $q->setFlags(AMQP_PASSIVE);
    return $q;
}

exchange($confirming)->publish('confirmed', $queue);
$confirming->waitForConfirm(10);
exchange($plain)->publish('sent', $queue);
$jobs = queue($other, "$queue-jobs");
$jobs->consume(function (AMQPEnvelope $m, AMQPQueue $q) {
    $q->ack($m->getDeliveryTag());
    echo 'job=', $m->getBody(), "\n";
    return false;
});
$jobs->cancel();

echo "ready\n";
fgets(STDIN);

exchange($confirming)->publish('refused', $queue, AMQP_MANDATORY);
$confirming->waitForConfirm(10);
// A program without mandatory messages has no callback for returns.
$second = new AMQPConnection(['host' => $host, 'port' => $port, 'login' => $user, 'password' => $password, 'vhost' => $vhost]);
$second->connect();
$bare = new AMQPChannel($second);
$bare->confirmSelect();
$bare->setConfirmCallback(function () { echo "bare=confirmed\n"; return false; }, function () { echo "bare=nacked\n"; return false; });
exchange($bare)->publish('refused', $queue);
$bare->waitForConfirm(10);
try {
    exchange($plain)->publish('dropped', $queue);
    // A publish does not wait for the broker, so the next request on the channel fails.
    queue($plain, $queue)->declareQueue();
} catch (AMQPException $e) {
    echo 'dropped=', get_class($e), ' ', $e->getCode(), ' ', code($e->getMessage()), "\n";
}
foreach ([$confirming, $other] as $channel) {
    queue($channel, $queue)->declareQueue();
}
echo "alive=yes\n";
