"""Runs jobs as tasks, which name no lease by themselves. WORKER_INSTALL has the arguments of install."""
import contextlib
import json
import logging
import os
import socket
import subprocess
import threading
import time
from collections.abc import Callable

import fencerider
from amqp.exceptions import AccessRefused, MessageNacked
from celery import Celery, Task, current_task, signals
from celery.worker.consumer import Consumer
from celery.worker.request import Request
from kombu import Connection, Exchange, Message, Queue

from steps import PLAIN, QUEUE, Body, Director, put, result

app = Celery(broker=os.environ['AMQP_URL'])
app.conf.update(
    task_queues=[Queue(QUEUE + '-jobs', Exchange(''), QUEUE + '-jobs', no_declare=True)],
    task_default_queue=QUEUE + '-jobs',
    task_acks_late=not os.environ.get('WORKER_ACKS_EARLY'),
    task_reject_on_worker_lost=True,
    worker_enable_remote_control=False,
    worker_proc_alive_timeout=120,  # on a busy machine, a spawned process needs more than Celery's 4 s to start
    worker_prefetch_multiplier=int(os.environ.get('WORKER_MULTIPLIER', 4)),
)
if os.environ.get('WORKER_REVOKES'):  # the broker's own address
    app.conf.update(worker_enable_remote_control=True, control_exchange=QUEUE + '.celery', control_queue_exclusive=True)
if not PLAIN:
    fencerider.install(app, **json.loads(os.environ.get('WORKER_INSTALL', '{"grace": 3600}')))
if os.environ.get('WORKER_DEAF'):  # a task then always ends before it hears of its loss
    signals.worker_process_init.connect(lambda **_: os.environ.pop('FENCERIDER_EVENTS_SOCKET'), weak=False)


def own_strategy(task: Task, app: Celery, consumer: Consumer, **_: object) -> Callable[..., None]:
    """Gives a task to the pool by itself, as celery-batches does."""
    def receive(message: Message, body: object, ack: object, reject: object, *_: object, **__: object) -> None:
        request = Request(message, on_ack=ack, on_reject=reject, app=app, task=task, connection_errors=consumer.connection_errors)
        signals.task_received.send(sender=consumer, request=request)
        headers = dict(message.headers)
        consumer.pool.apply_async(work_in_batch, (request.args[0], headers), callback=lambda _: request.acknowledge())
        logging.warning('[batch] received')

    return receive


def work_in_batch(body: Body, headers: dict[str, object]) -> None:
    obey(Director(body, headers), headers)


@app.task(name='work', **{'Strategy': 'celery_worker:own_strategy'} if os.environ.get('WORKER_STRATEGY') else {})
def work(body: Body) -> None:
    headers = vars(current_task.request)
    if 'own' in body:
        with contextlib.suppress(fencerider.LeaseLost), fencerider.Job(body['own']) as job:
            job.call(obey, Director(body, headers), headers)
    elif 'director' in body:
        obey(Director(body, headers), headers)
    else:
        document = result(body['target'], headers)
        put(document, {})
        with app.producer_or_acquire() as producer:
            producer.publish(document, routing_key=QUEUE, content_type='application/json')


def sleep_until_signalled() -> None:
    while True:  # Python misses a signal that arrives just before a call blocks
        time.sleep(0.1)


def obey(director: Director, headers: dict[str, object]) -> None:
    job = fencerider.current()
    while command := director.next():
        answer = 'ok'
        try:
            match command:
                case ['wait']:
                    director.say('waiting')
                    job.sleep(3600)
                case ['block']:
                    pair = socket.socketpair()
                    director.say('waiting')
                    pair[0].recv(1)
                case ['shell']:
                    subprocess.run('sleep 600 & echo $!; wait', shell=True, stdout=director.socket.fileno())
                case ['revoke']:
                    director.say(str(subprocess.Popen(['sleep', '600']).pid))
                    operator = Celery(broker=os.environ['WORKER_REVOKES'], set_as_current=False)
                    operator.conf.control_exchange = app.conf.control_exchange
                    operator.control.revoke(current_task.request.id, terminate=True)
                    sleep_until_signalled()
                case ['tidy']:
                    tidy = 'trap "trap - TERM; kill \\$!; sleep 0.2; echo cleaned; exit" TERM; sleep 600 & echo >&2; wait'
                    tool = subprocess.Popen(tidy, shell=True, stdout=director.socket.fileno(), stderr=subprocess.PIPE)
                    try:
                        assert tool.stderr and tool.stderr.readline()  # the trap is set
                        director.say('started')
                        sleep_until_signalled()
                    finally:
                        tool.terminate()
                case ['check']:
                    job.check()
                case ['write', target]:
                    answer = write(result(target, headers))
                case ['send', target, queue]:
                    with app.producer_or_acquire() as producer:  # its connection is open, so the message can overtake the loss
                        producer.publish(result(target, headers), routing_key=queue, content_type='application/json', retry=True)
                case ['subtask']:
                    with Connection(os.environ['AMQP_URL'], transport_options={'confirm_publish': True}) as connection:
                        app.send_task('child', [job.token], connection=connection, queue=Queue(QUEUE, Exchange(''), QUEUE, no_declare=True))
                case ['return']:  # goes on where Celery sends a task's links
                    director.say('ok')
                    signals.task_success.connect(lambda **_: obey(director, headers), weak=False)
                    return
                case ['leave']:  # a thread without the job obeys, and outlives the task
                    threading.Thread(target=obey, args=(director, headers)).start()
                    director.say('ok')
                    with contextlib.suppress(fencerider.LeaseLost):
                        job.sleep(3600)
                    return
                case ['ack']:  # a task is acknowledged at its end, so a thread goes on
                    director.say('ok')
                    threading.Thread(target=job.call, args=(obey, director, headers)).start()
                    return
        except fencerider.LeaseLost:
            answer = 'cancelled'
        except Exception:
            director.socket.shutdown(socket.SHUT_RDWR)  # Celery keeps the traceback, and so the socket
            raise
        director.say(answer)


def write(document: str) -> str:
    with Connection(os.environ['AMQP_URL'], transport_options={'confirm_publish': True}) as connection:
        with contextlib.suppress(fencerider.LeaseLost, AccessRefused, MessageNacked):
            connection.Producer().publish(document, routing_key=QUEUE, content_type='application/json')
    return str(put(document, {}))
