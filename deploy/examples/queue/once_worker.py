"""An idempotent worker: each job is counted once and announced once, even if it is retried. Every job needs a unique message ID.

    fencerider dev --policy once.yaml -- python3 once_worker.py
"""
import json
import os
from typing import cast

import pika
from pika.adapters.blocking_connection import BlockingChannel

from consumer import consume, give_up
from results import LeaseLost, Refused, Unavailable, ask, read

QUEUE = os.environ.get('WORKER_QUEUE', 'jobs')
REMEMBERED = 100  # job IDs to keep per key, because other jobs with that key can run before a retry


def count_once(target_id: str, job_id: str) -> None:
    """Increments the counter and records the job's ID in a single write. A retry finds the ID and changes nothing."""
    doc = read(target_id)
    done = cast(list[str], doc.get('done', []))
    if job_id not in done:
        ask('PUT', target_id, {**doc, 'count': int(str(doc['count'])) + 1, 'done': [*done, job_id][-REMEMBERED:]})


def announce(channel: BlockingChannel, target_id: str, job_id: str) -> None:
    """Publishes the same idempotent message in every attempt. The sidecar forwards only the first copy."""
    once = pika.BasicProperties(message_id=f'{job_id}-counted', headers={'x-fencerider-idempotent': True}, delivery_mode=2)
    channel.basic_publish('', f'{QUEUE}.counted', json.dumps({'counted': target_id}), once)


def work(channel: BlockingChannel, method: pika.spec.Basic.Deliver, job: pika.BasicProperties, body: bytes) -> None:
    if not job.message_id:
        raise ValueError('the job has no message ID, so a retry could not be recognized')
    target_id = json.loads(body)['target_id']
    try:
        count_once(target_id, job.message_id)
        announce(channel, target_id, job.message_id)
        channel.basic_ack(method.delivery_tag)
    except (LeaseLost, Refused, Unavailable, pika.exceptions.NackError) as error:
        give_up(channel, method, job, error)


jobs = pika.BlockingConnection(pika.URLParameters(os.environ['AMQP_URL'])).channel()
jobs.queue_declare(f'{QUEUE}.counted', durable=True)
jobs.confirm_delivery()
consume(jobs, QUEUE, work)
