"""A complete Celery application. Call its task as ship.delay('order-7')."""
import base64, contextlib, http.client, json, os, time
from urllib.parse import quote, unquote, urlsplit

import celery, fencerider

QUEUE = os.environ.get('WORKER_QUEUE', 'jobs')
DATABASE = os.environ.get('WORKER_DATABASE', 'results')
COUCH = urlsplit(os.environ['COUCHDB_URL'])
LOGIN = base64.b64encode(unquote(f"{COUCH.username or ''}:{COUCH.password or ''}").encode()).decode()

app = celery.Celery('shop', broker=os.environ['AMQP_URL'])
app.conf.update(task_default_queue=QUEUE, control_exchange=f'{QUEUE}.celery')
app.conf.update(control_queue_exclusive=True, event_queue_exclusive=True)  # for RabbitMQ 4.3 and later
app.conf.update(task_acks_late=True, task_reject_on_worker_lost=True)
app.conf.update(broker_transport_options={'confirm_publish': True})
fencerider.install(app, dead_letters=True)

# A task outlasts an outage of about 8 hours. Any other exception makes it a dead letter.
RETRY = dict(autoretry_for=[ConnectionError, TimeoutError], retry_backoff=True, retry_backoff_max=60, max_retries=1000)


def ask(method: str, name: str, doc: dict[str, object] | None = None) -> dict[str, object]:
    path = f"/{DATABASE}/{quote(name, safe='')}"
    with contextlib.closing(http.client.HTTPConnection(COUCH.hostname or '', COUCH.port, timeout=60)) as couch:
        couch.request(method, path, json.dumps(doc) if doc else None, {'Authorization': f'Basic {LOGIN}'})
        response = couch.getresponse()
        text = response.read().decode()
    if method == 'GET' and response.status == 404:
        return {}
    may_be_temporary = response.status in (409, 500) and app.current_task.request.retries < 20
    if may_be_temporary or response.status in (429, 502, 503, 504):
        raise ConnectionError(text)
    if response.status >= 400:
        raise RuntimeError(text)
    return dict(json.loads(text))


@app.task(**RETRY)
def ship(order_id: str, seconds: float = 0) -> None:
    print(f'worker {os.getpid()} ships {order_id}')
    order = ask('GET', order_id)
    time.sleep(seconds)  # the work
    ask('PUT', order_id, order | {'order_id': order_id, 'count': int(str(order.get('count', 0))) + 1})


@app.task(**RETRY)
def report() -> None:
    ask('PUT', f'report:{report.request.id}', {'documents': ask('GET', '')['doc_count']})
