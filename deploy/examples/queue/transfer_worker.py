"""Transfers money with two jobs: a debit, which then publishes a credit (a job without "to"). Amounts must not be negative.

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
    """Applies a change at most once per job ID, and reports whether the funds were sufficient. One write stores the balance and the ID."""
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
            # Publish the credit in every attempt, because an earlier attempt may have stopped right after writing the debit.
            credit = {'id': job['id'] + ':credit', 'account': job['to'], 'amount': job['amount']}
            channel.basic_publish('', QUEUE, json.dumps(credit), pika.BasicProperties(delivery_mode=2))
        channel.basic_ack(method.delivery_tag)
    except (LeaseLost, Refused, Unavailable, pika.exceptions.NackError) as error:
        give_up(channel, method, properties, error)


jobs = pika.BlockingConnection(pika.URLParameters(os.environ['AMQP_URL'])).channel()
jobs.confirm_delivery()
consume(jobs, QUEUE, work)
