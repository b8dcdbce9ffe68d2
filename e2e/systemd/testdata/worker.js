#!/usr/bin/node
// A worker that takes each step when the test asks for it, by GET /STEP/ARGUMENT/... on its PORT.
'use strict';
const { spawn } = require('node:child_process');
const { once } = require('node:events');
const http = require('node:http');
const { text } = require('node:stream/consumers');

const { AMQP_URL, COUCHDB_URL, DATABASE, PORT, QUEUE } = process.env;

/** @type {import('node:child_process').ChildProcess} */
let consumer;

/** @type {(method: string, id: string, body?: string) => Promise<http.IncomingMessage>} */
async function request(method, id, body) {
  const sent = http.request(`${COUCHDB_URL}/${DATABASE}/${id}`, { method, agent: false });
  return (await once(sent.end(body), 'response'))[0];
}

/** @type {Record<string, (...words: string[]) => Promise<string | number | void>>} */
const steps = {
  pid: async () => process.pid,

  // After this step the worker outlives SIGTERM, as one does that finishes its work.
  async linger() {
    process.on('SIGTERM', () => {});
  },

  // The consumer replaces the previous one, and never acknowledges its job.
  async connect() {
    consumer?.kill();
    consumer = spawn('amqp-consume', ['-u', AMQP_URL, '-q', QUEUE, '--', 'sh', '-c', 'cat; exec sleep 1d']);
  },

  async take() {
    await steps.connect();
    return String(await once(consumer.stdout, 'data'));
  },

  async store(id, value) {
    const { _rev } = JSON.parse(await text(await request('GET', id)));
    const response = await request('PUT', id, JSON.stringify({ _rev, value }));
    return response.resume().headers['fencerider-code'] ?? response.statusCode;
  },
};

http.createServer(async ({ url }, response) => {
  const [, step, ...words] = url.split('/');
  response.end(String(await steps[step](...words).catch((error) => error.code)));
}).listen(Number(PORT), '127.0.0.1');
