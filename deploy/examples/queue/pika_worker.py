"""Takes jobs {"target_id": "..."} from the queue "jobs" with pika, and acknowledges each when its result is written.
A job with "seconds": 2 takes that long.

    COUCHDB_URL=http://user:password@127.0.0.1:5984 AMQP_URL=amqp://user:password@127.0.0.1:5672 python3 pika_worker.py
"""
import contextlib
import json
import os

import pika
from pika.adapters.blocking_connection import BlockingChannel

from rejection import reject
from results import LeaseLost, Refused, count


def work(channel: BlockingChannel, method: pika.spec.Basic.Deliver, properties: pika.BasicProperties, body: bytes) -> None:
    job = json.loads(body)
    print(f"worker {os.getpid()} starts {job['target_id']}", flush=True)
    try:
        count(job['target_id'], job.get('seconds', 0))
        print(f"worker {os.getpid()} has finished {job['target_id']}", flush=True)
        channel.basic_ack(method.delivery_tag)
    except (LeaseLost, Refused):
        print(f"worker {os.getpid()} has lost {job['target_id']}, which will run again or become a dead letter", flush=True)
        reject(channel, method, properties)


jobs = pika.BlockingConnection(pika.URLParameters(os.environ['AMQP_URL'])).channel()
jobs.basic_qos(prefetch_count=1)
jobs.basic_consume(os.environ.get('WORKER_QUEUE', 'jobs'), work)
with contextlib.suppress(KeyboardInterrupt):
    jobs.start_consuming()
