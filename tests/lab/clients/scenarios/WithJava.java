import com.rabbitmq.client.ConnectionFactory;
import com.rabbitmq.client.MessageProperties;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.TimeUnit;

/** The Java client's tutorial on work queues, with a reply to a server-named queue. */
public class WithJava {
    public static void main(String[] arguments) throws Exception {
        var factory = new ConnectionFactory();
        factory.setUri(System.getenv("AMQP_URL"));
        try (var connection = factory.newConnection()) {
            var channel = connection.createChannel();
            var replies = channel.queueDeclare().getQueue();
            var reply = new CompletableFuture<String>();
            channel.queueDeclare("task_queue", true, false, false, null);
            channel.basicQos(1);
            channel.basicConsume(replies, true, (tag, delivery) -> reply.complete(new String(delivery.getBody())), tag -> {});
            channel.basicConsume("task_queue", false, (tag, delivery) -> {
                channel.basicPublish("", replies, null, delivery.getBody());
                channel.basicAck(delivery.getEnvelope().getDeliveryTag(), false);
            }, tag -> {});
            channel.basicPublish("", "task_queue", MessageProperties.PERSISTENT_TEXT_PLAIN, "hello".getBytes());
            System.out.println("{\"Java: a work queue and a reply\": \"" + reply.get(20, TimeUnit.SECONDS) + "\"}");
        }
    }
}
