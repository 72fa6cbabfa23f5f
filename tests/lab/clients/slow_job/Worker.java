import com.rabbitmq.client.ConnectionFactory;
import java.io.File;
import java.io.IOException;

/** A worker with the client's automatic recovery, and a cancel callback that only logs. */
public class Worker {
    public static void main(String[] arguments) throws Exception {
        var factory = new ConnectionFactory();
        factory.setUri(System.getenv("AMQP_URL"));
        var channel = factory.newConnection().createChannel();
        channel.basicQos(10);

        channel.basicConsume("java", false, (tag, delivery) -> {
            work(new String(delivery.getBody()));
            channel.basicAck(delivery.getEnvelope().getDeliveryTag(), false);
        }, tag -> System.err.println("canceled by the broker"));
    }

    static void work(String job) throws IOException {
        if (job.equals("slow") && new File(System.getenv("MARKERS"), "java").createNewFile()) {
            try {
                Thread.sleep(1000 * Long.parseLong(System.getenv("SLOW_SECONDS")));
            } catch (InterruptedException error) {
                throw new IOException(error);
            }
            job = "late";
        }
        System.out.println("received " + job);
    }
}
