"""Takes jobs {"order_id": "...", "seconds": 2} from the queue "jobs" with pika. It knows nothing of leases.

    fencerider dev --policy policy.yaml -- python3 worker.py
"""
import contextlib
import json
import os

import pika
from pika.adapters.blocking_connection import BlockingChannel

from rejection import reject
from shop import DONE, QUEUE, Refused, count


def work(channel: BlockingChannel, method: pika.spec.Basic.Deliver, properties: pika.BasicProperties, body: bytes) -> None:
    job = json.loads(body)
    print(f"worker {os.getpid()} starts {job['order_id']}", flush=True)
    try:
        count(job['order_id'], job.get('seconds', 0))
        channel.basic_publish('amq.topic', DONE, json.dumps({'order_id': job['order_id']}))
        print(f"worker {os.getpid()} has finished {job['order_id']}", flush=True)
        channel.basic_ack(method.delivery_tag)
    except (Refused, pika.exceptions.NackError) as error:
        print(f"worker {os.getpid()} has lost {job['order_id']}, which will run again or become a dead letter", flush=True)
        if isinstance(error, Refused) or error.messages:  # the sidecar returns a message that it refuses
            reject(channel, method, properties)
        else:
            channel.basic_nack(method.delivery_tag, requeue=True)


jobs = pika.BlockingConnection(pika.URLParameters(os.environ['AMQP_URL'])).channel()
jobs.confirm_delivery()
jobs.basic_qos(prefetch_count=1)
jobs.basic_consume(QUEUE, work)
with contextlib.suppress(KeyboardInterrupt):
    jobs.start_consuming()
