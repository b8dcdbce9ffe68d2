"""Consumes jobs with pika, one at a time. On SIGTERM, the worker finishes its current job and then stops."""
import contextlib
import signal
import threading
import time
from collections.abc import Callable

from pika.adapters.blocking_connection import BlockingChannel
from pika.exceptions import NackError
from pika.spec import Basic, BasicProperties

from rejection import is_final, pause, reject

Work = Callable[[BlockingChannel, Basic.Deliver, BasicProperties, bytes], None]

stopping = threading.Event()
signal.signal(signal.SIGTERM, lambda *_: stopping.set())


def consume(channel: BlockingChannel, queue: str, work: Work) -> None:
    channel.basic_qos(prefetch_count=1)
    jobs = channel.consume(queue, inactivity_timeout=0.1)
    with contextlib.suppress(KeyboardInterrupt):
        while not stopping.is_set() and (job := next(jobs, None)):
            method, properties, body = job
            if method and stopping.is_set():
                channel.basic_nack(method.delivery_tag, requeue=True)
            elif method:
                work(channel, method, properties, body)
        channel.connection.close()


def give_up(channel: BlockingChannel, method: Basic.Deliver, properties: BasicProperties, refusal: Exception) -> None:
    """Rejects a job whose write was refused permanently, or else requeues it after a delay. A ConnectionError counts as temporary."""
    final = is_final(refusal) if isinstance(refusal, NackError) else not isinstance(refusal, ConnectionError)
    # With a fixed key, SIGTERM means that the lease was lost. That isn't the job's fault, so requeue the job instead of rejecting it.
    if final and not stopping.is_set():
        return reject(channel, method, properties)
    end = time.monotonic() + pause(properties.headers)
    while time.monotonic() < end and not stopping.is_set():
        channel.connection.sleep(0.1)
    channel.basic_nack(method.delivery_tag, requeue=True)
