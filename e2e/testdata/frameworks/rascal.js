// A worker of rascal. A job is tried three times, and then forwarded to the queue of dead letters.
const { BrokerAsPromised, withDefaultConfig } = require("rascal");

const { AMQP_URL, QUEUE, WORK_URL } = process.env;
const recovery = [{ strategy: "republish", attempts: 2 }, { strategy: "forward", publication: "dead" }];

/**
 * @param {object} _message
 * @param {{order_id: string}} job
 * @param {(error?: Error, recovery?: object[]) => Promise<void>} ackOrNack
 * @returns {Promise<void>}
 */
async function count(_message, job, ackOrNack) {
  const answer = await fetch(`${WORK_URL}/work/${job.order_id}`);
  await (answer.ok ? ackOrNack() : ackOrNack(new Error(`status ${answer.status}`), recovery));
}

/** @returns {Promise<void>} */
async function main() {
  const vhost = {
    connection: { url: AMQP_URL },
    queues: [QUEUE, `${QUEUE}-dead`],
    subscriptions: { jobs: { queue: QUEUE } },
    publications: { dead: { queue: `${QUEUE}-dead` } },
  };
  const broker = await BrokerAsPromised.create(withDefaultConfig({ vhosts: { "/": vhost } }));
  const subscription = await broker.subscribe("jobs");
  subscription.on("message", count);
}

main();
