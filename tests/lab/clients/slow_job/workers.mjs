// Workers that do nothing about basic.cancel. The argument names the library and the queue.
import { existsSync, writeFileSync } from "node:fs";
import { setTimeout as sleep } from "node:timers/promises";
import amqplib from "amqplib";

const { AMQP_URL, MARKERS, SLOW_SECONDS } = process.env;
const queue = process.argv[2];
const report = (error) => console.error(error.message);

async function work(job) {
  const marker = `${MARKERS}/${queue}`;
  if (job === "slow" && !existsSync(marker)) {
    writeFileSync(marker, "");
    await sleep(SLOW_SECONDS * 1000);
    job = "late";
  }
  console.log(`received ${job}`);
}

async function setup(model) {
  const channel = await model.createChannel();
  channel.on("error", report);
  await channel.prefetch(1);
  await channel.consume(queue, async (message) => {
    if (message === null) return console.error("canceled by the broker");
    await work(message.content.toString());
    channel.ack(message);
  });
}

async function withAmqplib() {
  const connection = await amqplib.connect(AMQP_URL, { recovery: { setup } });
  connection.on("error", report);
}

async function withNestjs() {
  const { ServerRMQ } = await import("@nestjs/microservices");
  const server = new ServerRMQ({ urls: [AMQP_URL], queue, noAck: false, prefetchCount: 1 });
  const handle = async (job, context) => {
    await work(job);
    context.getChannelRef().ack(context.getMessage());
  };
  server.addHandler("work", handle, true);
  await server.listen(() => {});
}

await { amqplib: withAmqplib, nestjs: withNestjs }[queue]();
