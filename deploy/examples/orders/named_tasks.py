"""A complete Celery application. Call its task as ship.delay('order-7')."""
import json, os, time
from typing import cast
from urllib.parse import quote, unquote_to_bytes, urlsplit

import celery, fencerider, requests

QUEUE = os.environ.get('WORKER_QUEUE', 'jobs')
DATABASE = os.environ.get('WORKER_DATABASE', 'results')
COUCH = urlsplit(os.environ['COUCHDB_URL'])
LOGIN = unquote_to_bytes(COUCH.username or ''), unquote_to_bytes(COUCH.password or '')

app = celery.Celery('shop', broker=os.environ['AMQP_URL'])
app.conf.update(task_default_queue=QUEUE, control_exchange=f'{QUEUE}.celery')
app.conf.update(control_queue_exclusive=True, event_queue_exclusive=True)  # for RabbitMQ 4.3 and later
app.conf.update(task_acks_late=True, task_reject_on_worker_lost=True)
app.conf.update(broker_transport_options={'confirm_publish': True})
fencerider.install(app, dead_letters=True)

# Retry connection errors for about 8 hours. Any other exception dead-letters the task.
RETRY = dict(autoretry_for=[ConnectionError], retry_backoff=True, retry_backoff_max=60, max_retries=1000)
NO_ANSWER = requests.ConnectionError, requests.Timeout, requests.exceptions.ChunkedEncodingError, json.JSONDecodeError


def ask(method: str, name: str, doc: dict[str, object] | None = None) -> dict[str, object]:
    url = f"{COUCH.scheme}://{COUCH.netloc.rpartition('@')[2]}/{DATABASE}/{quote(name, safe='')}"
    try:
        with requests.Session() as couch:
            couch.trust_env = False  # HTTP_PROXY must not come between a task and its sidecar
            response = couch.request(method, url, json=doc, auth=LOGIN, timeout=60)
        if response.ok:
            return dict(json.loads(response.content))
    except NO_ANSWER as error:
        raise ConnectionError(str(error)) from error  # Celery cannot pickle all errors of requests
    if method == 'GET' and response.status_code == 404:
        return {}
    may_be_temporary = response.status_code in (409, 500) and app.current_task.request.retries < 20
    if may_be_temporary or response.status_code in (429, 502, 503, 504):
        raise ConnectionError(response.text)
    raise RuntimeError(response.text)


@app.task(**RETRY)
def ship(order_id: str, seconds: float = 0) -> None:
    print(f'worker {os.getpid()} ships {order_id}')
    order = ask('GET', order_id)
    task_id, done = ship.request.id or celery.uuid(), cast(list[str], order.get('counted_by', []))
    if task_id in done:  # an earlier attempt has already stored this task's result
        return
    time.sleep(seconds)  # the work
    count = int(str(order.get('count', 0))) + 1
    ask('PUT', order_id, order | {'order_id': order_id, 'count': count, 'counted_by': [*done, task_id][-1000:]})


@app.task(**RETRY)
def report() -> None:
    name = f'report:{report.request.id}'
    if not ask('GET', name):
        ask('PUT', name, {'documents': ask('GET', '')['doc_count']})
