"""A Celery task that names its lease in its write, and is stopped when it loses that lease. Call it as ship.delay('order-7').

    PYTHONPATH=../../../leaseclient/python fencerider dev --policy policy.yaml -- celery -A named_tasks worker
"""
import os

import fencerider
from celery import Celery
from celery.exceptions import Reject

from rejection import may_reject
from shop import QUEUE, Refused, count

app = Celery('shop', broker=os.environ['AMQP_URL'])
app.conf.update(task_default_queue=QUEUE, control_exchange=f'{QUEUE}.celery')
app.conf.update(task_acks_late=True, task_reject_on_worker_lost=True)
fencerider.install(app)


@app.task
def ship(order_id: str, seconds: float = 0) -> None:
    print(f'worker {os.getpid()} ships {order_id}')
    try:
        count(order_id, seconds)
    except Refused as refusal:
        if may_reject(vars(ship.request)):  # docs/dead-letters.md has a class that does this for every task
            raise Reject(str(refusal), requeue=False) from None
        raise
