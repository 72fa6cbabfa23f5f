<?php
// A Symfony Messenger worker, which polls with basic.get.

require 'Symfony/Component/Messenger/autoload.php';

use Symfony\Component\Messenger\Bridge\Amqp\Transport\{AmqpTransport, Connection};
use Symfony\Component\Messenger\{Envelope, MessageBus, Worker};
use Symfony\Component\Messenger\Handler\HandlersLocator;
use Symfony\Component\Messenger\Middleware\HandleMessageMiddleware;
use Symfony\Component\Messenger\Transport\Serialization\PhpSerializer;

class PlainText extends PhpSerializer
{
    public function decode(array $encoded): Envelope
    {
        return new Envelope((object) ['job' => $encoded['body']]);
    }
}

function work(object $message): void
{
    $job = $message->job;
    $marker = getenv('MARKERS').'/symfony';
    if ('slow' === $job && !file_exists($marker)) {
        touch($marker);
        sleep((int) getenv('SLOW_SECONDS'));
        $job = 'late';
    }
    echo "received $job\n";
}

$transport = new AmqpTransport(Connection::fromDsn(getenv('AMQP_URL').'/symfony'), new PlainText());
$bus = new MessageBus([new HandleMessageMiddleware(new HandlersLocator(['*' => ['work']]))]);
(new Worker(['amqp' => $transport], $bus))->run();
