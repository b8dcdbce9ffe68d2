// A microservice of NestJS that answers requests. Its handler puts a request back after a passing failure, and acknowledges
// every other one. NestJS sends the reply after that.
require("reflect-metadata");
const { Controller, Module } = require("@nestjs/common");
const { NestFactory } = require("@nestjs/core");
const { Ctx, MessagePattern, Payload, Transport } = require("@nestjs/microservices");
const { NEVER } = require("rxjs");

const { AMQP_URL, QUEUE, WORK_URL } = process.env;

class Counter {
  /**
   * @param {{order_id: string}} job
   * @param {import("@nestjs/microservices").RmqContext} context
   * @returns {Promise<string | import("rxjs").Observable<never>>}
   */
  async count(job, context) {
    const answer = await fetch(`${WORK_URL}/work/${job.order_id}`);
    if (answer.status === 503) {
      context.getChannelRef().nack(context.getMessage());
      return NEVER;
    }
    context.getChannelRef().ack(context.getMessage());
    if (!answer.ok) throw new Error(`status ${answer.status}`);
    return "done";
  }
}

class App {}

// Without a compiler, decorators are applied by hand.
const parameters = [Payload(), Ctx()].map((decorate, index) => (target, key) => decorate(target, key, index));
Reflect.decorate([MessagePattern("count"), ...parameters], Counter.prototype, "count", Object.getOwnPropertyDescriptor(Counter.prototype, "count"));
Reflect.decorate([Controller()], Counter);
Reflect.decorate([Module({ controllers: [Counter] })], App);

const options = { urls: [AMQP_URL], queue: QUEUE, noAck: false };
NestFactory.createMicroservice(App, { transport: Transport.RMQ, options }).then((service) => service.listen());
