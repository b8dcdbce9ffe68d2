"""The work of a job: reads the document of its target, counts in it and writes it back."""
import json
import os
import urllib.error
import urllib.request
from base64 import b64encode
from urllib.parse import quote, unquote, urlsplit

COUCH = urlsplit(os.environ['COUCHDB_URL'])
USER = f"{unquote(COUCH.username or '')}:{unquote(COUCH.password or '')}"


def ask(method: str, document: str, body: dict[str, object] | None = None) -> dict[str, object]:
    """Sends one request to the database "results"; a status of 400 or more raises HTTPError."""
    document = quote('target:' + document if document.startswith('_') else document, safe='')  # CouchDB reserves ids with _
    url = f"{COUCH.scheme}://{COUCH.hostname}:{COUCH.port}/{os.environ.get('WORKER_DATABASE', 'results')}/{document}"
    headers = {'Content-Type': 'application/json', 'Authorization': 'Basic ' + b64encode(USER.encode()).decode()}
    request = urllib.request.Request(url, json.dumps(body).encode() if body else None, headers, method=method)
    with urllib.request.urlopen(request, timeout=60) as answer:
        return dict(json.load(answer))


def count(target_id: str) -> None:
    """Adds one to the target's count."""
    try:
        doc = ask('GET', target_id)
    except urllib.error.HTTPError as missing:
        if missing.code != 404:
            raise
        doc = {'target_id': target_id, 'count': 0}
    ask('PUT', target_id, {**doc, 'count': int(str(doc['count'])) + 1})
