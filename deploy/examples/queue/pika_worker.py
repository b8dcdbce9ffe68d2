"""Consumes jobs like {"target_id": "..."} from the queue "jobs" with pika, and acknowledges each job after writing its result.
Add "seconds": 2 to a job to make it take two seconds.

    COUCHDB_URL=http://user:password@127.0.0.1:5984 AMQP_URL=amqp://user:password@127.0.0.1:5672 python3 pika_worker.py
"""
import json
import os

import pika
from pika.adapters.blocking_connection import BlockingChannel

from consumer import consume, give_up
from results import LeaseLost, Refused, Unavailable, count


def work(channel: BlockingChannel, method: pika.spec.Basic.Deliver, properties: pika.BasicProperties, body: bytes) -> None:
    job = json.loads(body)
    print(f"worker {os.getpid()} starts {job['target_id']}", flush=True)
    try:
        count(job['target_id'], job.get('seconds', 0))
        print(f"worker {os.getpid()} has finished {job['target_id']}", flush=True)
        channel.basic_ack(method.delivery_tag)
    except (LeaseLost, Refused, Unavailable) as error:
        print(f"worker {os.getpid()} has lost {job['target_id']}, which will run again or become a dead letter", flush=True)
        give_up(channel, method, properties, error)


jobs = pika.BlockingConnection(pika.URLParameters(os.environ['AMQP_URL'])).channel()
consume(jobs, os.environ.get('WORKER_QUEUE', 'jobs'), work)
