"""A Celery task that names its lease in its write. Call it as ship.delay(order_id='order-7').

    fencerider dev --policy named.yaml -- celery -A named_tasks worker
"""
import os

from celery import Celery, current_task

from shop import QUEUE, LeaseLost, count

app = Celery('shop', broker=os.environ['AMQP_URL'])
app.conf.update(task_default_queue=QUEUE, control_exchange=QUEUE, task_acks_late=True, task_reject_on_worker_lost=True)


@app.task(throws=(LeaseLost,))
def ship(order_id: str) -> None:
    lease = current_task.request.get('x-fencerider-job-lease')
    count(order_id, headers={'Fencerider-Lease': lease})
