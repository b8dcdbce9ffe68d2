"""Follows a database's changes feed, writes an invoice for each order, and saves its checkpoint in a _local document.

    fencerider dev --target invoices --policy policy.yaml -- python3 follower.py
"""
import http.client
import json
import os
import signal
import sys
from base64 import b64encode
from contextlib import closing
from typing import TypedDict
from urllib.parse import quote, unquote, urlsplit

COUCH = urlsplit(os.environ['COUCHDB_URL'])
DATABASE = os.environ.get('WORKER_DATABASE', 'results')
LOGIN = b64encode(f"{unquote(COUCH.username or '')}:{unquote(COUCH.password or '')}".encode()).decode()
HEADERS = {'Content-Type': 'application/json', 'Authorization': f'Basic {LOGIN}'}
CHECKPOINT = '_local/invoices'

Change = TypedDict('Change', {'id': str, 'seq': str | int, 'deleted': bool}, total=False)
# Answer lists the fields that this worker reads from CouchDB's responses.
Answer = TypedDict('Answer', {'results': list[Change], 'seq': str | int, '_rev': str, 'rev': str, 'error': str}, total=False)


def ask(method: str, path: str, body: object = None, allow: str = '') -> Answer:
    """Sends a request to CouchDB. Exits on any error other than `allow`, so the checkpoint never moves past a refused write."""
    with closing(http.client.HTTPConnection(COUCH.hostname or '', COUCH.port, timeout=60)) as couch:
        couch.request(method, f'/{DATABASE}/{path}', json.dumps(body) if body else None, HEADERS)
        answer: Answer = json.load(couch.getresponse())
    if answer.get('error', allow) != allow:
        sys.exit(f'{method} {path}: {answer}')
    return answer


signal.signal(signal.SIGTERM, lambda *_: sys.exit(0))  # safe at any point: the next follower redoes an unfinished change
checkpoint = ask('GET', CHECKPOINT, allow='not_found')
if 'error' in checkpoint:
    checkpoint = {'seq': 0}
while True:
    for change in ask('GET', f"_changes?feed=longpoll&timeout=20000&since={quote(str(checkpoint['seq']))}")['results']:
        order = change['id']
        is_order = order.startswith('order-') and not change.get('deleted')
        if is_order:
            # After a takeover, a change can be processed twice. The invoice's fixed ID turns the duplicate into a harmless conflict.
            ask('PUT', 'invoice-' + quote(order, safe=''), {'order_id': order}, allow='conflict')
        checkpoint['seq'] = change['seq']
        checkpoint['_rev'] = ask('PUT', CHECKPOINT, checkpoint)['rev']
        if is_order:
            print(f'follower {os.getpid()} has billed {order}', flush=True)
