"""Counts in the document of each task's target, with Celery. The target is the task's argument:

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
app.conf.task_acks_late = True  # the lease ends with the acknowledgement, which must come after the work
app.conf.task_reject_on_worker_lost = True  # Celery otherwise acknowledges a task whose process was killed
app.conf.worker_prefetch_multiplier = 4


@app.task
def count_in(target_id: str) -> None:
    """Counts in the document of a target."""
    try:
        count(target_id)
    except Unavailable as refusal:
        time.sleep(pause(vars(count_in.request)))
        raise Reject(str(refusal), requeue=True) from None
    except (LeaseLost, Refused) as refusal:
        if may_reject(vars(count_in.request)):  # the task becomes a dead letter, unless the sidecar runs it again
            raise Reject(str(refusal), requeue=False) from None
        raise
