'use strict';
// A server with CouchDB's API, in memory, for tests on a machine without CouchDB. PouchDB Server has
// faults with which a test of revision conditions could pass by mistake. The middleware corrects them:
//
//   * A DELETE without a revision deletes the document. CouchDB answers 409, or 404 where there is
//     no document.
//   * If-Match is ignored. CouchDB reads it as the revision.
//   * A body that is multipart or not JSON ends the process.
//   * A GET of an endpoint of the server is taken for that of a missing database.
//
// Usage: node server.js PORT ADMIN PASSWORD
const http = require('http');
const express = require('express');
const PouchDB = require('pouchdb-core')
  .plugin(require('pouchdb-adapter-memory'))
  .plugin(require('pouchdb-mapreduce'))
  .plugin(require('pouchdb-replication'))
  .defaults({ adapter: 'memory' });

const [port, admin, password] = process.argv.slice(2);
const app = express();
app.disable('x-powered-by');

// Writes need the admin's credentials, so that a test fails when the sidecar does not pass them on.
const expected = 'Basic ' + Buffer.from(`${admin}:${password}`).toString('base64');

app.get('/_up', (req, res) => res.json({ status: 'ok', seeds: {} }));
app.get(['/_replicate', '/_node', '/_cluster_setup', '/_reload_query_servers'], (req, res) => res.status(405).json({ error: 'method_not_allowed' }));

app.use((req, res, next) => {
  if (req.headers.authorization !== expected && req.method !== 'GET' && req.method !== 'HEAD') {
    return res.status(401).json({ error: 'unauthorized', reason: 'You are not authorized to access this db.' });
  }
  delete req.headers.authorization;
  next();
});

app.use((req, res, next) => {
  const segments = req.path.split('/').filter((s) => s !== '');
  const writes = req.method === 'PUT' || req.method === 'DELETE';
  const isDoc = segments.length >= 2 && !segments[0].startsWith('_') && (!segments[1].startsWith('_') || segments[1] === '_design');
  if (!writes || !isDoc) return next();
  const type = req.headers['content-type'] || '';
  if (type.startsWith('multipart/')) {
    return res.status(415).json({ error: 'bad_content_type', reason: 'multipart is not available on this test server' });
  }
  const match = req.headers['if-match'];
  if (match && req.query.rev === undefined) req.query.rev = match.replace(/^"|"$/g, '');
  if (req.method !== 'DELETE' || req.query.rev !== undefined) return next();
  const db = new PouchDB(decodeURIComponent(segments[0]));
  db.get(decodeURIComponent(segments.slice(1).join('/'))).then(
    () => res.status(409).json({ error: 'conflict', reason: 'Document update conflict.' }),
    (err) => res.status(404).json({ error: 'not_found', reason: err.reason || 'missing' }),
  );
});

app.use(
  require('express-pouchdb')(PouchDB, {
    mode: 'fullCouchDB',
    overrideMode: { exclude: ['routes/fauxton'] },
    inMemoryConfig: true,
    logPath: '/dev/null',
  }),
);

// Express recognizes an error handler by its four parameters.
app.use((err, req, res, next) => {
  res.status(400).json({ error: 'bad_request', reason: 'invalid UTF-8 JSON' });
});
process.on('uncaughtException', (err) => console.error('uncaught', err));
process.on('unhandledRejection', (err) => console.error('unhandled', err));

const server = http.createServer(app);
server.keepAliveTimeout = 60000;
server.listen(Number(port), '127.0.0.1', () => console.log('listening'));
process.on('SIGTERM', () => process.exit(0));
