"""Increments a counter in a document and publishes each value, for as long as the lease is held.

    fencerider exec -- python3 deploy/examples/worker.py

To use a separate `fencerider run`, replace `fencerider exec` with `fencerider follow`. The worker needs pika, but not the
Fencerider library, because both commands send SIGTERM when the lease is lost. The worker exits with status 0 after a SIGTERM,
and with status 5 if a write is refused with lease_lost.
"""
import base64, http.client, json, os, signal, sys, time
from urllib.parse import quote, unquote, urlsplit
import pika

env, reasons = os.environ, []  # reasons to stop, as (exit status, message); only the first is used
couch, queue = urlsplit(env['COUCHDB_URL']), env.get('WORKER_QUEUE', 'starintel')
path = f"/{env.get('WORKER_DATABASE', 'starintel')}/{quote(env.get('WORKER_DOCUMENT', 'target:1'), safe='')}"
user = [unquote(couch.username or env.get('COUCHDB_USER') or ''), unquote(couch.password or env.get('COUCHDB_PASSWORD') or '')]
headers = {'Content-Type': 'application/json', 'Authorization': 'Basic ' + base64.b64encode(':'.join(user).encode()).decode()}

def ask(method: str, doc: object = None) -> tuple[int, http.client.HTTPMessage, dict[str, object]]:
    connection = http.client.HTTPConnection(couch.hostname or '', couch.port, timeout=60)
    connection.request(method, path, json.dumps(doc) if doc else None, headers)
    answer = connection.getresponse()
    return answer.status, answer.headers, json.load(answer)

def work(channel: pika.adapters.blocking_connection.BlockingChannel) -> float:  # increments the counter, and returns the seconds to sleep
    status, head, doc = ask('GET')
    if status in (200, 404):
        doc = {**(doc if status == 200 else {}), 'count': int(str(doc.get('count', 0))) + 1}  # keeps _rev, which the update needs
        status, head, _ = ask('PUT', doc)
    if status in (201, 202):
        channel.basic_publish('', queue, json.dumps({'count': doc['count']}))  # blocks until the publish is confirmed
    elif status == 403 and head['Fencerider-Code'] == 'lease_lost':
        reasons.append((5, 'a write was refused: lease_lost'))
    elif status not in (409, 503):
        reasons.append((1, f'CouchDB answers {status}'))
    return float(head.get('Retry-After', 0.2))

signal.signal(signal.SIGTERM, lambda *_: reasons.append((0, 'SIGTERM')))
(channel := pika.BlockingConnection(pika.URLParameters(env['AMQP_URL'])).channel()).confirm_delivery()
while not reasons:
    try:
        channel.connection.sleep(work(channel))
    except pika.exceptions.NackError:
        channel.connection.sleep(1)  # the publish was refused; the next document write reports why
    except (OSError, ValueError, http.client.HTTPException, pika.exceptions.AMQPError) as err:
        time.sleep(2)  # if the sidecar is exiting, its connections break first, so wait for the SIGTERM
        reasons.append((1, repr(err)))
print(reasons[0][1])
sys.exit(reasons[0][0])
