"""Moves money between two accounts, in one job for each. A job without "to" is a credit. No amount may be negative.

    {"id": "transfer-1", "account": "alice", "to": "bob", "amount": 30}

    fencerider dev --policy transfer.yaml -- python3 transfer_worker.py
"""
import json
import os
from typing import cast

import pika
from pika.adapters.blocking_connection import BlockingChannel

from consumer import consume, give_up
from results import LeaseLost, Refused, Unavailable, ask, read

QUEUE = os.environ.get('WORKER_QUEUE', 'jobs')


def book(account: str, job_id: str, change: int) -> bool:
    """Changes the balance once for each id, and tells whether the funds have sufficed. One write stores both."""
    doc = read(account)
    entries = cast(dict[str, bool], doc.get('entries', {}))
    if job_id not in entries:
        balance = int(str(doc.get('balance', 0)))
        entries[job_id] = balance + change >= 0
        if entries[job_id]:
            balance += change
        ask('PUT', account, {**doc, 'balance': balance, 'entries': entries})
    return entries[job_id]


def work(channel: BlockingChannel, method: pika.spec.Basic.Deliver, properties: pika.BasicProperties, body: bytes) -> None:
    job = json.loads(body)
    try:
        if 'to' not in job:
            book(job['account'], job['id'], job['amount'])
        elif book(job['account'], job['id'], -job['amount']):
            # Every run sends the credit, since an earlier one may have stopped behind its write.
            credit = {'id': job['id'] + ':credit', 'account': job['to'], 'amount': job['amount']}
            channel.basic_publish('', QUEUE, json.dumps(credit), pika.BasicProperties(delivery_mode=2))
        channel.basic_ack(method.delivery_tag)
    except (LeaseLost, Refused, Unavailable, pika.exceptions.NackError) as error:
        give_up(channel, method, properties, error)


jobs = pika.BlockingConnection(pika.URLParameters(os.environ['AMQP_URL'])).channel()
jobs.confirm_delivery()
consume(jobs, QUEUE, work)
