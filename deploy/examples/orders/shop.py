"""The work of a job: reads the document of its order, counts in it and writes it back."""
import json
import os
import time
from base64 import b64encode
from contextlib import closing
from http.client import HTTPConnection
from urllib.parse import quote, unquote, urlsplit

QUEUE = os.environ.get('WORKER_QUEUE', 'jobs')
DONE = f'{QUEUE}.done'  # the routing key with which a worker announces a result
COUCH = urlsplit(os.environ['COUCHDB_URL'])
LOGIN = 'Basic ' + b64encode(f"{unquote(COUCH.username or '')}:{unquote(COUCH.password or '')}".encode()).decode()


class Refused(OSError):
    """The sidecar has refused a write."""


class Unavailable(ConnectionError):
    """The sidecar asks for a retry of a request."""


class LeaseLost(Refused):
    """The sidecar has refused a write, because the job has lost its lease, or has got none."""


def ask(method: str, order_id: str, body: str | None, headers: dict[str, str]) -> dict[str, object]:
    """Sends one request for an order's document in the database "results". A missing document is empty."""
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
    """Adds one to the order's count, and takes some seconds for it. Two calls that overlap would conflict."""
    doc = ask('GET', order_id, None, {})
    time.sleep(seconds)
    doc.update(order_id=order_id, count=int(str(doc.get('count', 0))) + 1)
    ask('PUT', order_id, json.dumps(doc), headers or {})
