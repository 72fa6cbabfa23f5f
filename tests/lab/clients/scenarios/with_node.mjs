// The quick starts of amqplib and rhea.
import { once } from "node:events";
import amqp from "amqplib";
import rhea from "rhea";

const channel = await (await amqp.connect(process.env.AMQP_URL)).createConfirmChannel();
await channel.assertQueue("tasks");
channel.sendToQueue("tasks", Buffer.from("something to do"));
await channel.waitForConfirms();
const task = await new Promise((resolve) => channel.consume("tasks", resolve));
channel.ack(task);

await channel.assertQueue("examples"); // AMQP 1.0 itself cannot declare one
const { host, port, username, password, vhost } = JSON.parse(process.env.SECRET);
const connection = rhea.connect({ host, port, username, password, hostname: `vhost:${vhost}` });
connection.open_receiver("/queues/examples");
connection.open_sender("/queues/examples").once("sendable", ({ sender }) => sender.send({ body: "Hello World!" }));
const [{ message }] = await once(connection, "message");

console.log(JSON.stringify({ "amqplib: the quick start": `${task.content}`, "rhea: the quick start": message.body }));
process.exit(0);
