"""Queue workers for the nemesis. They know nothing of leases, and acknowledge a job whatever became of its writes.

    nemesis_worker.py serial|threads|celery

Each run of a job has an id, which all its documents and messages carry.
"""
import http.client
import json
import os
import sys
import threading
import time
import uuid
from base64 import b64encode
from contextlib import suppress
from functools import partial
from urllib.parse import urlsplit

import pika
from pika.adapters.blocking_connection import BlockingChannel

KIND, REPLICA, FOLDER = sys.argv[1], os.environ['WORKER_NAME'], os.environ['WORKER_FOLDER']
JOBS, RESULTS = os.environ['WORKER_QUEUE'], os.environ['WORKER_RESULTS']
COUCH, BROKER = urlsplit(os.environ['COUCHDB_URL']), pika.URLParameters(os.environ['AMQP_URL'])
MESSAGES = 3


def note(event: str, run: dict[str, str]) -> None:
    with open(f'{FOLDER}/journal', 'a') as journal:
        journal.write(json.dumps({'event': event, **run}) + '\n')


def save(run: dict[str, str], step: str) -> None:
    """Creates a document, and repeats the request while the server is away."""
    headers = {'Content-Type': 'application/json'}
    if COUCH.username:
        headers['Authorization'] = 'Basic ' + b64encode(f'{COUCH.username}:{COUCH.password}'.encode()).decode()
    for _ in range(200):
        connection = http.client.HTTPConnection(str(COUCH.hostname), COUCH.port, timeout=30)
        with suppress(OSError, http.client.HTTPException):
            connection.request('PUT', f"/{os.environ['WORKER_DATABASE']}/{uuid.uuid4().hex}", json.dumps({**run, 'step': step}), headers)
            answer = connection.getresponse()
            if answer.status == 403:
                note('refused', {**run, 'reason': answer.read().decode()})
            if answer.status in (201, 403):
                return
        time.sleep(0.2)


def stall(run: dict[str, str]) -> None:
    """Goes on writing for as long as the nemesis wants, if the nemesis has asked for a long run."""
    mine = f"{FOLDER}/{run['run']}"
    with suppress(FileNotFoundError):
        os.rename(f'{FOLDER}/{REPLICA}.stall', mine)
        note('stalled', run)
        while os.path.exists(mine):
            time.sleep(0.15)
            save(run, 'progress')


def publish(run: dict[str, str]) -> None:
    """Sends results on a connection of their own, and repeats them while the server is away."""
    for _ in range(50):
        try:
            with pika.BlockingConnection(BROKER) as connection:
                channel = connection.channel()
                channel.confirm_delivery()
                for n in range(MESSAGES):
                    channel.basic_publish('', RESULTS, json.dumps({**run, 'step': f'message {n}'}), pika.BasicProperties(headers={'target_id': run['target']}))
            return
        except pika.exceptions.NackError as error:
            if any(m.method.reply_code == 403 for m in error.messages):
                return
        except (pika.exceptions.AMQPError, OSError):
            pass
        time.sleep(0.2)


def work(target: str, job: str) -> None:
    run = {'replica': REPLICA, 'target': target, 'job': job, 'run': uuid.uuid4().hex}
    note('began', run)
    save(run, 'first')
    stall(run)
    time.sleep(0.2)
    save(run, 'result')
    publish(run)


def finish(channel: BlockingChannel, tag: int, body: bytes) -> None:
    work(*json.loads(body)[0])
    with suppress(pika.exceptions.AMQPError):
        channel.connection.add_callback_threadsafe(partial(channel.basic_ack, tag))


def consume() -> None:
    """Takes jobs until the connection breaks. Threads outlive the connection."""
    channel = pika.BlockingConnection(BROKER).channel()
    if KIND == 'threads':
        channel.basic_qos(prefetch_count=3)
    for delivery, _, body in channel.consume(JOBS):
        if KIND == 'threads':
            threading.Thread(target=finish, args=(channel, delivery.delivery_tag, body)).start()
        else:
            work(*json.loads(body)[0])
            channel.basic_ack(delivery.delivery_tag)


def celery() -> None:
    from celery import Celery
    app = Celery('nemesis', broker=os.environ['AMQP_URL'])
    app.conf.update(task_default_queue=JOBS, task_acks_late=True, worker_prefetch_multiplier=1, worker_enable_remote_control=False)
    app.task(name='work')(work)
    app.worker_main(['worker', '--concurrency', '2', '--without-mingle', '--without-gossip', '--without-heartbeat'])


if KIND == 'celery':
    celery()
else:
    while True:
        with suppress(pika.exceptions.AMQPError, OSError):
            consume()
        time.sleep(0.2)
