"""This is worker.py, but it listens on the sidecar's event socket, and stops a job that has lost its lease.

    fencerider dev --policy policy.yaml -- python3 listening_worker.py
"""
import contextlib
import json
import os
import socket
import threading
import time

import pika
from pika.adapters.blocking_connection import BlockingChannel

from shop import DONE, QUEUE, LeaseLost, count

lost: set[str] = set()
sidecar = socket.socket(socket.AF_UNIX)
sidecar.connect(os.environ['FENCERIDER_EVENTS_SOCKET'])


def listen() -> None:
    for event in map(json.loads, sidecar.makefile()):
        if event['event'] == 'lease_lost':
            lost.add(event['lease']['lease_id'])


def work(channel: BlockingChannel, method: pika.spec.Basic.Deliver, properties: pika.BasicProperties, body: bytes) -> None:
    job = json.loads(body)
    print(f"worker {os.getpid()} starts {job['order_id']}", flush=True)
    try:
        for _ in range(job.get('seconds', 0)):
            time.sleep(1)  # one step of the work
            if properties.headers['x-fencerider-job-lease'] in lost:
                print(f"worker {os.getpid()} stops {job['order_id']}", flush=True)
                raise LeaseLost
        count(job['order_id'])
        channel.basic_publish('amq.topic', DONE, json.dumps({'order_id': job['order_id']}))
        print(f"worker {os.getpid()} has finished {job['order_id']}", flush=True)
        channel.basic_ack(method.delivery_tag)
    except (LeaseLost, pika.exceptions.NackError):
        print(f"worker {os.getpid()} has lost {job['order_id']}, which will run again", flush=True)
        channel.basic_nack(method.delivery_tag, requeue=True)


threading.Thread(target=listen, daemon=True).start()
jobs = pika.BlockingConnection(pika.URLParameters(os.environ['AMQP_URL'])).channel()
jobs.confirm_delivery()
jobs.basic_qos(prefetch_count=1)
jobs.basic_consume(QUEUE, work)
with contextlib.suppress(KeyboardInterrupt):
    jobs.start_consuming()
