"""Counts once in the document of each target that it is given, each time under a lease that it acquires itself.

    python3 own_leases.py page-3 page-4

Runs beside `fencerider run`. COUCHDB_URL names the sidecar's listener, FENCERIDER_CONTROL_SOCKET its control socket.
"""
import http.client
import json
import os
import socket
import sys
from base64 import b64encode
from typing import TypedDict
from urllib.parse import unquote, urlsplit

COUCH = urlsplit(os.environ['COUCHDB_URL'])
LOGIN = b64encode(f"{unquote(COUCH.username or '')}:{unquote(COUCH.password or '')}".encode()).decode()


class Control(http.client.HTTPConnection):
    """A connection to the control socket. The sidecar releases the leases that are bound to it when it closes."""

    def connect(self) -> None:
        self.sock = socket.socket(socket.AF_UNIX)
        self.sock.connect(os.environ['FENCERIDER_CONTROL_SOCKET'])


# Answer has the members that this worker reads in answers of the lease API and of CouchDB.
Answer = TypedDict('Answer', {'lease': dict[str, str], 'code': str, 'msg': str, 'reason': str, 'count': int}, total=False)


def ask(server: http.client.HTTPConnection, method: str, path: str, body: object = None, **headers: str) -> tuple[int, Answer]:
    server.request(method, path, json.dumps(body) if body else None, {'Content-Type': 'application/json', **headers})
    answer = server.getresponse()
    return answer.status, json.load(answer)


def count(control: Control, target: str) -> None:
    """Adds one to the count of a target. Reading and writing happen under one lease."""
    status, answer = ask(control, 'POST', '/v1/leases/acquire', {'target_id': target, 'bind': 'connection', 'wait_ms': 10_000})
    if status != 200:
        sys.exit(f"{target}: {answer['code']}: {answer['msg']}")  # lease_conflict: another worker has the target
    lease = answer['lease']['lease_id']
    couch = http.client.HTTPConnection(COUCH.hostname or '', COUCH.port, timeout=60)
    path, login = f"/{os.environ.get('WORKER_DATABASE', 'results')}/{target}", {'Authorization': f'Basic {LOGIN}'}
    status, doc = ask(couch, 'GET', path, **login)
    if status not in (200, 404):
        sys.exit(f"{target}: {doc['reason']}")
    doc = doc if status == 200 else {'count': 0}
    doc['count'] += 1
    status, answer = ask(couch, 'PUT', path, doc, **login, **{'Fencerider-Lease': lease})
    if status not in (201, 202):
        sys.exit(f"{target}: {answer['reason']}")  # lease_lost: others may have changed the document, so begin anew
    ask(control, 'POST', '/v1/leases/release', {'lease_id': lease})


for name in sys.argv[1:]:
    count(Control('control', timeout=60), name)
