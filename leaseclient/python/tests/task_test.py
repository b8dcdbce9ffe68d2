"""What does install change in a task? The test calls Celery's tracer as a worker does, once with its optimizations and once without."""
import asyncio
import inspect
import unittest
import uuid
from collections.abc import Callable
from unittest import mock

import celery
import fencerider
from celery import signals
from celery.app import trace
from fencerider.testing import Lease

DROP = 'x-fencerider-drop-if-lost'
publish = mock.patch('kombu.Producer.publish').start()
app = celery.Celery(broker='memory://', backend='cache+memory://')
app.conf.update(task_acks_late=True, task_track_started=True)
steps: list[str] = []


def around(task: celery.Task, *args: object, **kwargs: object) -> object:
    """The __call__ of a base class that runs coroutines, and cleans up."""
    try:
        result = task.run(*args, **kwargs)
        return asyncio.run(result) if inspect.iscoroutinefunction(task.run) else result
    except fencerider.LeaseLost:
        steps.append('the base class sees the loss')
        raise


def define(function: Callable[..., object], **options: object) -> celery.Task:
    function.__name__ = 'work'
    task = app.task(name=uuid.uuid4().hex, lazy=False, **options)(function)
    task.__trace__ = trace.build_tracer(task.name, task, app=app)
    return task


def deliver(task: celery.Task, lease: Lease | None, **more: object) -> tuple[object, str]:
    """Returns the task's result, and its stored state."""
    request: dict[str, object] = {'id': uuid.uuid4().hex, 'delivery_info': {}, **(lease.headers if lease else {}), **more}
    result, failure, *_ = task.__trace__(request['id'], (), {}, request)
    return failure.state if failure else result, app.AsyncResult(request['id']).state


def sent() -> list[tuple[object, object]]:
    headers = [call.kwargs['headers'] for call in publish.call_args_list]
    return [(each.get('x-fencerider-lease'), each.get(DROP)) for each in headers]


Based = type('Based', (celery.Task,), {'__call__': around})
BUILT_EARLIER = define(lambda: fencerider.current().lease)
fencerider.install(app)


class Tasks(unittest.TestCase):
    def setUp(self) -> None:
        steps.clear()
        publish.reset_mock()

    def test_a_late_call_covers_the_task(self) -> None:
        lease = Lease()
        self.assertEqual(deliver(BUILT_EARLIER, lease), (lease.id, 'SUCCESS'))

    def test_a_task_keeps_its_function_and_its_request(self) -> None:
        task = define(lambda task: task.request.retries, bind=True)
        before = task.run
        self.assertEqual(deliver(task, Lease(), retries=3), (3, 'SUCCESS'))
        self.assertEqual(task.run, before)

    def test_a_coroutine_runs(self) -> None:
        async def token() -> int | None:
            return fencerider.current().token

        task = define(token, base=Based)
        self.assertEqual([deliver(task, Lease(token=7)), deliver(task, None)], [(7, 'SUCCESS'), (None, 'SUCCESS')])

    def test_a_loss_passes_the_base_class(self) -> None:
        def work() -> None:
            lease.lose()
            fencerider.current().check()

        lease = Lease()
        self.assertEqual(deliver(define(work, base=Based), lease)[0], 'REJECTED')
        self.assertEqual(steps, ['the base class sees the loss'])

    def test_a_lost_task_that_returns_has_no_result(self) -> None:
        lease = Lease()
        self.assertEqual(deliver(define(lambda: lease.lose()), lease), ('REJECTED', 'STARTED'))

    def test_a_task_that_is_lost_in_the_buffer_leaves_nothing(self) -> None:
        lease, task = Lease(), define(lambda: steps.append('body'))
        signals.task_prerun.connect(lambda **_: steps.append('signal'), sender=task, weak=False)
        lease.lose()
        with self.assertLogs('celery.app.trace'):
            self.assertEqual(deliver(task, lease), ('REJECTED', 'PENDING'))
        self.assertEqual(steps, [])

    def test_subtasks_and_links_only_name_the_lease(self) -> None:
        lease = Lease()
        deliver(define(lambda: BUILT_EARLIER.delay().id), lease, chain=[BUILT_EARLIER.si()])
        self.assertEqual(sent(), [(lease.id, None)] * 2)

    def test_a_message_keeps_the_lease_that_it_names(self) -> None:
        def work(task: celery.Task) -> None:
            task.send_event('task-measured')
            BUILT_EARLIER.apply_async(headers={'x-fencerider-lease': 'other'})

        lease = Lease()
        deliver(define(work, bind=True), lease)
        self.assertEqual(sent(), [(lease.id, None), ('other', None)])

    def test_a_block_does_not_hide_the_job_of_its_task(self) -> None:
        def work() -> list[str | None]:
            with fencerider.Job(Lease().id):
                beside_another_lease = fencerider.current().lease
            with fencerider.Job(None):
                return [beside_another_lease, fencerider.current().lease]

        lease = Lease()
        self.assertEqual(deliver(define(work), lease)[0], [lease.id] * 2)

    def test_a_retry_does_not_copy_the_wish_of_its_sender(self) -> None:
        task = define(lambda task: task.retry(countdown=0), bind=True, acks_late=False)
        deliver(task, None, headers={'x-fencerider-lease': 'sender', DROP: True})
        self.assertEqual(sent(), [('sender', None)])


class OptimizedTasks(Tasks):
    @classmethod
    def setUpClass(cls) -> None:
        trace.setup_worker_optimizations(app)
        cls.addClassCleanup(trace.reset_worker_optimizations, app)
        BUILT_EARLIER.__trace__ = trace.build_tracer(BUILT_EARLIER.name, BUILT_EARLIER, app=app)


unittest.main()
