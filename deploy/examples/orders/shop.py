"""The work of a job: reads the document of its order, counts in it and writes it back."""
from __future__ import annotations

import json
import os
import time
from base64 import b64encode
from collections.abc import Mapping
from contextlib import closing
from http.client import HTTPConnection
from typing import TYPE_CHECKING
from urllib.parse import quote, unquote, urlsplit

if TYPE_CHECKING:
    from pika.adapters.blocking_connection import BlockingChannel
    from pika.spec import Basic, BasicProperties

QUEUE = os.environ.get('WORKER_QUEUE', 'jobs')
DONE = f'{QUEUE}.done'  # the routing key with which a worker announces a result
COUCH = urlsplit(os.environ['COUCHDB_URL'])
LOGIN = 'Basic ' + b64encode(f"{unquote(COUCH.username or '')}:{unquote(COUCH.password or '')}".encode()).decode()


class Refused(OSError):
    """The sidecar has refused a write."""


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
    if response.getheader('Fencerider-Code') and response.status in (403, 413):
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


def may_reject(headers: Mapping[str, object] | None) -> bool:
    """Allows five rejections, since a dead-letter exchange for retries would bring a refused job back for ever."""
    deaths = (headers or {}).get('x-death')
    return not isinstance(deaths, list) or sum(int(d['count']) for d in deaths if d['reason'] == 'rejected') < 5


def reject(channel: BlockingChannel, method: Basic.Deliver, properties: BasicProperties) -> None:
    """Makes a refused job a dead letter. If a second run can succeed, the sidecar runs the job again instead."""
    if may_reject(properties.headers):
        channel.basic_reject(method.delivery_tag, requeue=False)
    else:
        channel.basic_ack(method.delivery_tag)
