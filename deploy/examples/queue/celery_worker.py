"""A Celery worker whose task increments the counter in a key's document. The key is the task's argument:

    count_in.delay('https://example.com/a')

    COUCHDB_URL=... AMQP_URL=... celery -A celery_worker worker --concurrency 4
"""
import os
import time

from celery import Celery
from celery.exceptions import Reject

from rejection import may_reject, pause
from results import LeaseLost, Refused, Unavailable, count

app = Celery('counter', broker=os.environ['AMQP_URL'])
app.conf.task_default_queue = os.environ.get('WORKER_QUEUE', 'celery')
app.conf.task_acks_late = True  # acknowledge after the work, because acknowledging releases the lease
app.conf.task_reject_on_worker_lost = True  # without this, Celery acknowledges a task whose process was killed
app.conf.worker_prefetch_multiplier = 4


@app.task
def count_in(target_id: str) -> None:
    """Increments the counter in the document of the given key."""
    try:
        count(target_id)
    except Unavailable as refusal:
        time.sleep(pause(vars(count_in.request)))
        raise Reject(str(refusal), requeue=True) from None
    except (LeaseLost, Refused) as refusal:
        if may_reject(vars(count_in.request)):  # rejecting dead-letters the task, unless the sidecar retries it
            raise Reject(str(refusal), requeue=False) from None
        raise
