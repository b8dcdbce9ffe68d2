"""An application whose callers pass the key `order.id` by position. As a program, it is the producer."""
import functools
import os
import sys
from collections.abc import Callable
from datetime import datetime, timezone

import celery
import fencerider
from celery import Task
from kombu import Exchange, Queue

from steps import QUEUE, put

Order = dict[str, str]
app = celery.Celery('positional_tasks', broker=os.environ['AMQP_URL'], backend='file://' + os.environ['WORKER_FOLDER'])
app.conf.update(
    task_queues=[Queue(QUEUE + '-jobs', Exchange(''), QUEUE + '-jobs', no_declare=True)],
    task_default_queue=QUEUE + '-jobs',
    task_acks_late=True,
    worker_enable_remote_control=False,
    beat_schedule={'daily': {
        'task': 'ship', 'args': [{'id': 'beat'}], 'schedule': 86400, 'last_run_at': datetime(2000, 1, 1, tzinfo=timezone.utc),
    }},
    beat_scheduler='celery.beat:Scheduler',
)
fencerider.install(app)


def store(order: Order) -> None:
    """The sidecar accepts the document only under the lease of its order."""
    put('{"by": "%s"}' % order['id'], {})


def swapped(function: Callable[..., None]) -> Callable[..., None]:
    @functools.wraps(function)
    def call(*args: object) -> None:
        function(*reversed(args))

    return call


@app.task(name='ship')
def ship(order: Order) -> None:
    store(order)


@celery.shared_task(name='bill')
def bill(previous: object, order: Order) -> None:
    store(order)


@app.task(name='repeat', bind=True)
def repeat(self: Task, order: Order) -> None:
    store(order)
    if order['id'] == 'first-try':
        raise self.retry(args=[], kwargs={'order': {'id': 'retry-by-keyword'}}, countdown=0)
    if order['id'] == 'retry-by-keyword':
        raise self.retry(args=[{'id': 'retry-by-position'}], kwargs={}, countdown=0)
    raise self.replace(bill.si(order, {'id': 'replacement'}))


@app.task(name='doubtful')
@swapped
def doubtful(order: Order, other: Order) -> None:
    ship.delay({'id': 'wrong-lease' if fencerider.current().lease else 'no-lease'})


if sys.argv[1:] == ['send']:
    app.send_task('bill', [{'id': 'other'}, {'id': 'by-name'}])
    (ship.s({'id': 'head'}) | bill.s({'id': 'link'})).delay()
    celery.chord([ship.s({'id': 'part-1'}), ship.s({'id': 'part-2'})], bill.s({'id': 'callback'})).delay()
    repeat.delay({'id': 'first-try'})
    doubtful.delay({'id': 'other'}, {'id': 'own'})
