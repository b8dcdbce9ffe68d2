"""For each key on the command line, acquires a lease through the lease API and increments the counter in that key's document.

    PYTHONPATH=../../leaseclient/python python3 own_leases.py page-3 page-4

Needs a running `fencerider run`. Point COUCHDB_URL, FENCERIDER_CONTROL_SOCKET and FENCERIDER_EVENTS_SOCKET at that sidecar.
"""
import http.client
import json
import os
import socket
import sys
from base64 import b64encode
from typing import TypedDict
from urllib.parse import unquote, urlsplit
import fencerider

COUCH = urlsplit(os.environ['COUCHDB_URL'])
LOGIN = b64encode(f"{unquote(COUCH.username or '')}:{unquote(COUCH.password or '')}".encode()).decode()


class Control(http.client.HTTPConnection):
    """An HTTP connection to the control socket. When the connection closes, the sidecar releases the leases that are bound to it."""

    def connect(self) -> None:
        self.sock = socket.socket(socket.AF_UNIX)
        self.sock.connect(os.environ['FENCERIDER_CONTROL_SOCKET'])


# Answer lists the fields that this worker reads from the responses of the lease API and CouchDB.
Answer = TypedDict('Answer', {'lease': dict[str, str], 'code': str, 'msg': str, 'reason': str, 'count': int}, total=False)


def ask(server: http.client.HTTPConnection, method: str, path: str, body: object = None, **headers: str) -> tuple[int, Answer]:
    server.request(method, path, json.dumps(body) if body else None, {'Content-Type': 'application/json', **headers})
    answer = server.getresponse()
    return answer.status, json.load(answer)


def count(target: str, job: fencerider.Job) -> None:
    couch = http.client.HTTPConnection(COUCH.hostname or '', COUCH.port, timeout=60)
    path, headers = f"/{os.environ.get('WORKER_DATABASE', 'results')}/{target}", {'Authorization': f'Basic {LOGIN}', **job.http}
    status, doc = ask(couch, 'GET', path, **headers)
    if status not in (200, 404):
        sys.exit(f"{target}: {doc['reason']}")
    doc = doc if status == 200 else {'count': 0}
    doc['count'] += 1
    status, answer = ask(couch, 'PUT', path, doc, **headers)
    if status not in (201, 202):
        sys.exit(f"{target}: {answer['reason']}")  # after lease_lost, start over: another worker may have changed the document


for name in sys.argv[1:]:
    control = Control('control', timeout=60)
    status, answer = ask(control, 'POST', '/v1/leases/acquire', {'target_id': name, 'bind': 'connection', 'wait_ms': 10_000})
    if status != 200:
        sys.exit(f"{name}: {answer['code']}: {answer['msg']}")  # lease_conflict: another worker holds the lease on this key
    with fencerider.Job(answer['lease']['lease_id']) as job:
        count(name, job)
    ask(control, 'POST', '/v1/leases/release', {'lease_id': job.lease})
