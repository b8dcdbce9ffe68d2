"""Ships each order once, in SQLite, and sends a subtask for its bill. A task asks its director before each step."""
import contextlib
import os
import socket
import sqlite3
import threading
from http import HTTPStatus

import fencerider
from celery import Task, current_task
from kombu import Exchange, Queue

from celery_worker import app
from steps import QUEUE, Body, Director, put, result

app.conf.broker_transport_options = {'confirm_publish': os.environ['WORKER_CONFIRMS'] == 'true'}
# After a reconnect, the pool's threads would restore the prefetch, and can hang in that call, also without a sidecar.
app.conf.worker_enable_prefetch_count_reduction = os.environ['WORKER_POOL'] != 'threads'
app.tasks.unregister('work')
BILLS = Queue(QUEUE, Exchange(''), QUEUE, no_declare=True)
local = threading.local()


class Atomic(Task):  # type: ignore[misc]
    """Commits if the task returns, and rolls back if it raises."""

    def __call__(self, body: Body) -> None:
        director = Director(body, vars(current_task.request))
        try:
            with sqlite3.connect(os.environ['WORKER_SQLITE'], timeout=60) as local.sql:
                super().__call__(body['target'], director)
            director.say('finished')
        except fencerider.LeaseLost:
            director.say('cancelled')
            raise
        except Exception:
            director.say('failed')
            raise
        finally:
            with contextlib.suppress(OSError):
                director.socket.shutdown(socket.SHUT_RDWR)


@app.task(name='work', base=Atomic)
def work(order: str, director: Director) -> None:
    run, = director.next()
    if local.sql.execute('SELECT 1 FROM shipments WHERE target = ?', [order]).fetchall():
        return

    ask(director, 'write')
    if os.environ['WORKER_SQL_ONLY'] != 'true':
        write(order)

    if os.environ['WORKER_COMMITS_ITSELF'] == 'true':
        ship(order, run, director)
        fencerider.current().check()
        local.sql.commit()
        bill(order, director)
    else:
        bill(order, director)
        ship(order, run, director)


def write(order: str) -> None:
    status = put(result(order, {}), {})
    if status != HTTPStatus.CREATED:
        raise OSError(f'CouchDB answers {status}')


def ship(order: str, run: str, director: Director) -> None:
    ask(director, 'ship')
    local.sql.execute('INSERT INTO shipments VALUES (?, ?)', [order, int(run)])


def bill(order: str, director: Director) -> None:
    ask(director, 'send')
    app.send_task('bill', [order], queue=BILLS)
    director.say('sent')


def ask(director: Director, step: str) -> None:
    director.say(step)
    director.next()
