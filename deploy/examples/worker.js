// Increments a counter in a document for as long as the lease is held.
//
//     fencerider exec -- node deploy/examples/worker.js
//
// To use a separate `fencerider run`, replace `fencerider exec` with `fencerider follow`. The worker exits with status 5
// if the lease is lost, and with status 0 after a SIGTERM.
'use strict';
const { setTimeout: sleep } = require('node:timers/promises');
const fencerider = require('../../leaseclient/node'); // use require('fencerider') once the library is installed

const env = process.env;
const url = new URL(`${env.WORKER_DATABASE || 'starintel'}/${encodeURIComponent(env.WORKER_DOCUMENT || 'target:1')}`, env.COUCHDB_URL);
const user = decodeURIComponent(url.username) || env.COUCHDB_USER || '';
const password = decodeURIComponent(url.password) || env.COUCHDB_PASSWORD || '';
url.username = url.password = ''; // fetch refuses a URL with credentials
const headers = { 'Content-Type': 'application/json', Authorization: 'Basic ' + Buffer.from(`${user}:${password}`).toString('base64') };

const stopping = new AbortController();
/** @param {number} status @param {string} why */
const stop = (status, why) => stopping.abort({ status, why }); // only the first call has an effect

/** Increments the document's counter, and returns how many seconds to sleep. @param {import('fencerider').Job} job */
async function work(job) {
  let answer = await job.fetch(url, { headers });
  if (answer.ok || answer.status === 404) {
    const doc = answer.ok ? await answer.json() : {}; // includes _rev, which the update needs
    doc.count = (doc.count || 0) + 1;
    answer = await job.fetch(url, { method: 'PUT', headers, body: JSON.stringify(doc) });
  }
  if (answer.status === 403 && answer.headers.get('Fencerider-Code') === 'lease_lost') stop(5, 'a write was refused: lease_lost');
  else if (!answer.ok && ![409, 503].includes(answer.status)) stop(1, `CouchDB answers ${answer.status}`);
  return Number(answer.headers.get('Retry-After') || 0.2);
}

/** @param {import('fencerider').Job} job */
async function main(job) {
  process.on('SIGTERM', () => stop(0, 'SIGTERM'));
  job.signal.addEventListener('abort', () => stop(5, 'the lease is lost'));
  while (!stopping.signal.aborted) {
    const pause = await work(job).catch(async (err) => {
      await sleep(2000); // if the sidecar is exiting, its connections break first, so wait for the event that says why
      stop(1, String(err.cause || err));
      return 0;
    });
    await sleep(1000 * pause, null, { signal: stopping.signal }).catch(() => {});
  }
}

fencerider.run(env.FENCERIDER_LEASE_ID, main)
  .catch((err) => stop(err instanceof fencerider.LeaseLost ? 5 : 1, String(err)))
  .then(() => {
    console.log(stopping.signal.reason.why);
    process.exit(stopping.signal.reason.status);
  });
