"""Runs tasks that start work in three other processes, and that report each step of their end.

The task waits for a tool. Its finally block ends remote work. A handler of worker_process_shutdown ends a converter,
which is older than the task. All three are writer.py.

With WORKER_SCENES, a task can play one of the scenes of scenes.py instead.
"""
import json
import os
import signal
import subprocess
import sys
import time
from collections.abc import Callable
from pathlib import Path
from unittest import mock

import billiard
import fencerider
from celery import Celery, Task, signals
from celery.concurrency.asynpool import AsynPool
from celery.worker.control import control_command
from kombu import Exchange, Queue

import scenes
from steps import QUEUE, Body, Director, put, result

WRITER = f'{sys.executable} writer.py'

app = Celery(broker=os.environ['AMQP_URL'])
app.conf.update(
    imports=[__name__],
    task_queues=[Queue(QUEUE + '-jobs', Exchange(''), QUEUE + '-jobs', no_declare=True)],
    task_default_queue=QUEUE + '-jobs',
    task_acks_late=True,
    task_reject_on_worker_lost=True,
    worker_cancel_long_running_tasks_on_connection_loss=True,
    worker_enable_remote_control=bool(os.environ.get('WORKER_CONTROL')),
    control_exchange=QUEUE,
    control_queue_exclusive=True,
    worker_proc_alive_timeout=120,
)
fencerider.install(app, **json.loads(os.environ['WORKER_INSTALL']))
if os.environ.get('FORKED_BY_MULTIPROCESSING'):
    billiard.set_start_method('spawn', force=True)
if os.environ.get('WORKER_MISSES_EXITS'):  # as when a process's pipe closes before its exit status is ready, and without the later look
    AsynPool._event_process_exit = lambda pool, hub, process: pool._untrack_child_process(process, hub)
    AsynPool.timers = {}

converter: subprocess.Popen[str] | None = None
converter_user: Director | None = None


@signals.worker_process_init.connect
def start_converter(**_: object) -> None:
    global converter
    program = scenes.PROGRAM if os.environ.get('WORKER_SCENES') else WRITER
    converter = subprocess.Popen(f'read port && exec {program} $port', shell=True, stdin=subprocess.PIPE, text=True, start_new_session=True)


@signals.worker_process_shutdown.connect
def end_converter(**_: object) -> None:
    if converter and converter_user:
        clean_up(converter_user, f'handler with lease {fencerider.current().lease}', converter.kill)
    if scenes.Scene.playing:
        scenes.Scene.playing.handle_shutdown()


@app.task(name='work', bind=True)
def work(task: Task, body: Body) -> None:
    global converter_user
    begun = Path(task.request.id)
    if begun.exists():  # only in a scene has a retry something to do
        if os.environ.get('WORKER_SCENES'):
            scenes.run_again(vars(task.request))
        return
    begun.touch()

    director = Director(body, vars(task.request))
    port, remote = body['director'], 0
    while command := director.next():
        match command:
            case ['id']:
                director.say(task.request.id)
            case ['write', target]:
                director.say(str(put(result(target, vars(task.request)), {})))
            case ['deaf']:
                signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGURG])
                director.say('ok')
            case ['converter'] if converter:
                converter_user = director
                print(port, file=converter.stdin, flush=True)
            case ['remote']:  # no descendant of the task
                remote = int(subprocess.check_output(f'setsid {WRITER} {port} >/dev/null & echo $!', shell=True))
            case ['tool']:
                return wait_for_tool(director, port, remote)
            case ['scene', kind, in_finally, in_handler, pause] if converter:
                return scenes.Scene(director, port, converter, in_finally, in_handler, pause).play(kind)


def wait_for_tool(director: Director, port: str, remote: int) -> None:
    try:
        # With a timeout, the wait polls. Python misses a signal that arrives just before a call blocks.
        subprocess.run(f'{WRITER} {port} && true', shell=True, timeout=3600)
    finally:
        cause = type(sys.exc_info()[1]).__name__
        clean_up(director, f'finally after {cause}', lambda: os.kill(remote, signal.SIGKILL))


def clean_up(director: Director, step: str, end_work: Callable[[], None]) -> None:
    """Lasts until the test says "finish". A second exception leaves the work running."""
    director.say(step)
    while (command := director.next()) not in (['finish'], []):
        if command == ['hear']:
            signal.pthread_sigmask(signal.SIG_UNBLOCK, [signal.SIGURG])
        time.sleep(0.3)  # the library repeats its signal every 0.1 s
        director.say('ok')
    end_work()
    director.say('done')


@control_command()
def time_limit(state: object, kind: str, clock_jump: int = 0) -> None:
    """Does what Celery's timer does at a soft or hard time limit, which a busy machine could reach too early.

    Meanwhile, the wall clock of the main process is off by `clock_jump` seconds.
    """
    pool = getattr(state, 'consumer').pool._pool
    wall_clock = time.time
    with mock.patch('time.time', lambda: wall_clock() + clock_jump):
        for job in list(pool._cache.values()):
            getattr(pool, f'on_{kind}_timeout')(job)
