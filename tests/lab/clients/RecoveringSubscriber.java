import com.rabbitmq.client.*;
import java.util.*;
import java.util.concurrent.*;

/** Subscribes through auto-delete exchanges on the first port, and leaves the move to the second to automatic recovery. */
public class RecoveringSubscriber {
    public static void main(String[] ports) throws Exception {
        // The client's log must not mix with what the test reads.
        var report = System.out;
        System.setOut(System.err);

        var remaining = new ArrayDeque<>(List.of(ports));
        AddressResolver addresses = () -> {
            String port = remaining.size() > 1 ? remaining.pop() : remaining.peek();
            return List.of(new Address("127.0.0.1", Integer.parseInt(port)));
        };

        // It must reconnect before the other nodes have removed its queues.
        var factory = new ConnectionFactory();
        factory.setRequestedHeartbeat(2);
        factory.setNetworkRecoveryInterval(500);
        Connection connection = factory.newConnection(addresses);

        var recovered = new CountDownLatch(1);
        ((Recoverable) connection).addRecoveryListener(new RecoveryListener() {
            public void handleRecoveryStarted(Recoverable recoverable) {}

            public void handleRecovery(Recoverable recoverable) {
                recovered.countDown();
            }
        });

        // The client recovers all exchanges, then all queues, then all bindings. So the server-named queue waits too.
        var received = new CountDownLatch(10);
        Channel channel = connection.createChannel();
        for (String name : List.of("java", "")) {
            String exchange = "java-events-" + name;
            channel.exchangeDeclare(exchange, "fanout", false, true, null);
            channel.exchangeBind(exchange, "amq.topic", "java");
            String queue = channel.queueDeclare(name, false, true, true, null).getQueue();
            channel.queueBind(queue, exchange, "");
            channel.basicConsume(queue, true, (tag, message) -> received.countDown(), tag -> {});
        }
        report.println("subscribed");

        report.println(recovered.await(90, TimeUnit.SECONDS) ? "recovered" : "not recovered");
        received.await(20, TimeUnit.SECONDS);
        report.println("received " + (10 - received.getCount()));
        System.exit(0);
    }
}
