"""A worker of Celery. A task is tried three times, and its caller gets the result by rpc://."""
import os
import urllib.error
import urllib.request

from celery import Celery

app = Celery("celery_app", broker=os.environ["AMQP_URL"], backend="rpc://")
app.conf.update(task_default_queue=os.environ["QUEUE"], task_acks_late=True, task_reject_on_worker_lost=True)
# Newer brokers refuse the transient queue of control messages.
app.conf.worker_enable_remote_control = False


@app.task(name="count", autoretry_for=(RuntimeError,), max_retries=2, default_retry_delay=0.1)
def count(order: str) -> str:
    try:
        urllib.request.urlopen(f"{os.environ['WORK_URL']}/work/{order}").close()
    except urllib.error.HTTPError as error:
        raise RuntimeError(error.code) from None
    return "done"
