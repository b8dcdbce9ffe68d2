"""The application logic of the example jobs: read a key's document, increment its counter and write it back."""
import json
import os
import time
import urllib.error
import urllib.request
from base64 import b64encode
from urllib.parse import quote, unquote, urlsplit

COUCH = urlsplit(os.environ['COUCHDB_URL'])
USER = f"{unquote(COUCH.username or '')}:{unquote(COUCH.password or '')}"


class Refused(urllib.error.HTTPError):
    """The sidecar refused a write permanently, for example because the policy doesn't allow it."""


class Unavailable(urllib.error.HTTPError, ConnectionError):
    """The sidecar can't handle the request right now, and the request should be retried."""


class LeaseLost(Exception):
    """The sidecar refused a write because the job has lost its lease or never had one."""


def ask(method: str, document: str, body: dict[str, object] | None = None) -> dict[str, object]:
    """Reads or writes a document in the database "results". Raises LeaseLost or an HTTPError if the status is 400 or higher."""
    document = quote('target:' + document if document.startswith('_') else document, safe='')  # CouchDB reserves IDs that start with _
    url = f"{COUCH.scheme}://{COUCH.hostname}:{COUCH.port}/{os.environ.get('WORKER_DATABASE', 'results')}/{document}"
    headers = {'Content-Type': 'application/json', 'Authorization': 'Basic ' + b64encode(USER.encode()).decode()}
    request = urllib.request.Request(url, json.dumps(body).encode() if body else None, headers, method=method)
    try:
        with urllib.request.urlopen(request, timeout=60) as answer:
            return dict(json.load(answer))
    except urllib.error.HTTPError as refusal:
        if (code := refusal.headers['Fencerider-Code']) == 'lease_lost':
            raise LeaseLost(json.load(refusal)['reason']) from None
        if code and refusal.code in (429, 503, 504):
            raise Unavailable(url, refusal.code, code, refusal.headers, refusal) from None
        if code and refusal.code in (400, 403, 413) and method != 'GET':
            raise Refused(url, refusal.code, code, refusal.headers, refusal) from None
        raise


def read(target_id: str) -> dict[str, object]:
    """Returns the key's document, or a new document with a count of 0 if there is none."""
    try:
        return ask('GET', target_id)
    except urllib.error.HTTPError as missing:
        if missing.code != 404:
            raise
        return {'target_id': target_id, 'count': 0}


def count(target_id: str, seconds: float = 0) -> None:
    """Increments the key's counter, sleeping between the read and the write. Overlapping calls for one key would conflict."""
    doc = read(target_id)
    time.sleep(seconds)
    ask('PUT', target_id, {**doc, 'count': int(str(doc['count'])) + 1})
