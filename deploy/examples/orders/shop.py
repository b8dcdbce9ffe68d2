"""The application logic of the example jobs: read an order's document, increment its counter and write it back."""
import json
import os
import time
from base64 import b64encode
from contextlib import closing
from http.client import HTTPConnection
from urllib.parse import quote, unquote, urlsplit

QUEUE = os.environ.get('WORKER_QUEUE', 'jobs')
DONE = f'{QUEUE}.done'  # the routing key for the message that announces a finished job
COUCH = urlsplit(os.environ['COUCHDB_URL'])
LOGIN = 'Basic ' + b64encode(f"{unquote(COUCH.username or '')}:{unquote(COUCH.password or '')}".encode()).decode()


class Refused(OSError):
    """The sidecar refused a write."""


class Unavailable(ConnectionError):
    """The sidecar can't handle the request right now, and the request should be retried."""


class LeaseLost(Refused):
    """The sidecar refused a write because the job has lost its lease or never had one."""


def ask(method: str, order_id: str, body: str | None, headers: dict[str, str]) -> dict[str, object]:
    """Reads or writes an order's document in the database "results". Reading a missing document returns {}."""
    path = f"/{os.environ.get('WORKER_DATABASE', 'results')}/{quote(order_id, safe='')}"
    with closing(HTTPConnection(COUCH.hostname or '', COUCH.port, timeout=60)) as couch:
        couch.request(method, path, body, {'Authorization': LOGIN, **headers})
        response = couch.getresponse()
        answer = dict(json.load(response))
    if response.getheader('Fencerider-Code') == 'lease_lost':
        raise LeaseLost(answer['reason'])
    if response.getheader('Fencerider-Code') and response.status in (429, 503, 504):
        raise Unavailable(answer['reason'])
    if response.getheader('Fencerider-Code') and response.status in (400, 403, 413) and method != 'GET':
        raise Refused(answer['reason'])
    if method == 'GET' and response.status == 404:
        return {}
    if response.status >= 400:
        raise OSError(f'{method} {path}: {response.status} {answer}')
    return answer


def count(order_id: str, seconds: float = 0, headers: dict[str, str] | None = None) -> None:
    """Increments the order's counter, sleeping between the read and the write. Overlapping calls for one order would conflict."""
    doc = ask('GET', order_id, None, {})
    time.sleep(seconds)
    doc.update(order_id=order_id, count=int(str(doc.get('count', 0))) + 1)
    ask('PUT', order_id, json.dumps(doc), headers or {})
