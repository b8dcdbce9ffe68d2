"""Does a stale attempt get LeaseLost and run its finally, however it was defined? Each way has its own process, as in the default pool."""
import multiprocessing
import os
import time
import unittest
from collections.abc import Callable
from unittest import mock

import billiard
import celery
import fencerider
from celery import Celery, Task, signals
from celery.app import trace
from fencerider.testing import Lease

PATIENCE = 30
NAME = 'work'
Way = Callable[[Celery], object]
processes = multiprocessing.get_context('fork')
steps = processes.SimpleQueue()
lease: Lease


def work(*_: object) -> None:
    try:
        lease.lose()
        time.sleep(2 * PATIENCE)
    except fencerider.LeaseLost:
        steps.put('LeaseLost')
        raise
    finally:
        steps.put('finally')


def call(task: Task, *args: object) -> object:
    return task.run(*args)


def task_class(base: type = Task, **more: object) -> type:
    return type('Work', (base,), {'name': NAME, 'run': work, **more})


def under_django(app: Celery) -> None:
    from celery.fixups.django import DjangoFixup
    from django.conf import settings

    settings.configure()
    app._custom_task_cls_used = False
    app._fixups.append(DjangoFixup(app).install())
    celery.shared_task(name=NAME)(work)


def after(prepare: Way) -> Way:
    return lambda app: (prepare(app), app.task(name=NAME)(work))


def with_proxy(name: str, register: Callable[[Celery, Task], object]) -> Way:
    """The decorator returns a proxy only before the first use of app.tasks."""
    return lambda app: register(app, app.task(name=name)(work))


Based = task_class(__call__=call)
WAYS: dict[str, Way] = {
    'decorator': lambda app: app.task(name=NAME)(work),
    'not lazy': lambda app: app.task(name=NAME, lazy=False, shared=False)(work),
    'shared_task': lambda _: celery.shared_task(name=NAME)(work),
    'bind': lambda app: app.task(name=NAME, bind=True)(work),
    'base': lambda app: app.task(name=NAME, base=Based)(work),
    'autoretry_for': lambda app: app.task(name=NAME, autoretry_for=(Exception,))(work),
    'base and autoretry_for': lambda app: app.task(name=NAME, base=Based, autoretry_for=(Exception,))(work),
    'task_cls': after(lambda app: setattr(app, 'task_cls', Based)),
    'app.Task': after(lambda app: setattr(app, 'Task', Based)),
    'annotation': after(lambda app: app.conf.update(task_annotations={'*': {'__call__': call}})),
    'finalized application': after(lambda app: app.finalize()),
    'Django': under_django,
    'register_task, class': lambda app: app.register_task(task_class()),
    'register_task, instance': lambda app: app.register_task(task_class(Based)()),
    'register_task, decorated': lambda app: app.register_task(app.task(name=NAME)(work)),
    'register_task, decorated with a base': lambda app: app.register_task(app.task(name=NAME, base=Based)(work)),
    'tasks.register, class': lambda app: app.tasks.register(task_class(app.Task)),
    'tasks.register, decorated': with_proxy(NAME, lambda app, task: app.tasks.register(task)),
    'only __call__': lambda app: app.register_task(task_class(run=Task.run, __call__=work)),
    'second name': with_proxy('first', lambda app, task: app.tasks.update({NAME: task})),
    'second name of a shared_task': lambda app: app.tasks.update({NAME: celery.shared_task(name='first')(work)}),
    'only under another name': lambda app: app.tasks.update({NAME: task_class(app.Task, name='first')()}),
    'of another application': lambda app: app.tasks.register(
        Celery(set_as_current=False).task(name=NAME, shared=False, acks_late=True, reject_on_worker_lost=True)(work)),
}
# An embedded worker does not optimize.
ORDERS = [
    'install define optimize start',
    'define install start',
    'install optimize start define',
]


def serve(way: Way, order: str) -> None:
    global lease
    app = Celery(broker='memory://')
    app.conf.update(task_acks_late=True, task_reject_on_worker_lost=True)
    actions: dict[str, Callable[[], object]] = {
        'install': lambda: fencerider.install(app, grace=PATIENCE),
        'define': lambda: way(app),
        'optimize': lambda: trace.setup_worker_optimizations(app),
        'start': lambda: signals.worker_init.send(sender=mock.Mock(app=app)),
    }
    for action in order.split():
        actions[action]()

    billiard.current_process().index = 0
    task, lease = app.tasks[NAME], Lease()
    task.bind(task.app)
    task.__trace__ = trace.build_tracer(NAME, task, app=app)
    os.dup2(os.open(os.devnull, os.O_WRONLY), 2)  # the exit is announced there
    task.__trace__('id', (), {}, dict(lease.headers, id='id', delivery_info={}))


class Ways(unittest.TestCase):
    def test_a_lost_task_is_interrupted(self) -> None:
        Celery(set_as_current=False).finalize()  # imports Celery's parts once for all processes
        for name, way in WAYS.items():
            for order in ORDERS:
                with self.subTest(name, order=order):
                    process = processes.Process(target=serve, args=(way, order))
                    process.start()
                    process.join()

                    seen = []
                    while not steps.empty():
                        seen.append(steps.get())
                    self.assertEqual((seen, process.exitcode), (['LeaseLost', 'finally'], os.EX_TEMPFAIL))


unittest.main()
