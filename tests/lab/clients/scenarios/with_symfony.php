<?php
// Symfony Messenger's AMQP transport with its default options.

require 'Symfony/Component/Messenger/autoload.php';

use Symfony\Component\Messenger\Bridge\Amqp\Transport\{AmqpTransport, Connection};
use Symfony\Component\Messenger\Envelope;
use Symfony\Component\Messenger\Stamp\DelayStamp;

$transport = new AmqpTransport(Connection::fromDsn(getenv('AMQP_URL').'/messages'));
$transport->send(new Envelope((object) ['name' => 'delayed'], [new DelayStamp(1000)]));
$transport->send(new Envelope((object) ['name' => 'plain']));
for ($names = [], $end = time() + 20; count($names) < 2 && time() < $end; usleep(50_000)) {
    foreach ($transport->get() as $envelope) {
        $names[] = $envelope->getMessage()->name;
        $transport->ack($envelope);
    }
}
echo json_encode(['Symfony Messenger: a message, and one with a delay' => implode(', ', $names)]), "\n";
