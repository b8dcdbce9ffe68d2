"""What does install change in a task? The test calls Celery's tracer as a worker does, once with its optimizations and once without."""
import asyncio
import contextlib
import contextvars
import inspect
import signal
import unittest
import uuid
from collections.abc import Callable, Iterator
from unittest import mock

import celery
import fencerider
from celery import signals
from celery.app import trace
from celery.apps.worker import install_worker_term_handler
from celery.worker import state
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


def atomic(task: celery.Task) -> None:
    """The __call__ of a base class with a transaction. Its event loop does not have the task's context."""
    try:
        result = celery.Task.__call__(task)
        if inspect.iscoroutine(result):
            contextvars.Context().run(asyncio.run, result)
        elif inspect.isgeneratorfunction(task.run):
            list(result)
        steps.append('commit')
    except Exception:
        steps.append('rollback')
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
Atomic = type('Atomic', (celery.Task,), {'__call__': atomic})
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

    def test_a_base_class_commits_only_for_a_healthy_task(self) -> None:
        def returns(*_: object) -> None:
            if outcome == 'rollback':
                lease.lose()

        def checks() -> None:
            returns()
            fencerider.current().check()

        async def coroutine(*_: object) -> None:
            returns()

        def generator() -> Iterator[None]:
            yield
            returns()

        first = define(returns, base=Atomic, bind=True)
        second = type(first)()
        second.name = uuid.uuid4().hex
        second.__trace__ = trace.build_tracer(second.name, app.register_task(second), app=app)
        for name, task in {
            'returns': first,
            'second instance of a class': second,
            'checks': define(checks, base=Atomic),
            'autoretry_for': define(returns, base=Atomic, autoretry_for=(Exception,)),
            'coroutine': define(coroutine, base=Atomic),
            'bound coroutine': define(coroutine, base=Atomic, bind=True),
            'wrapped coroutine': define(coroutine, base=Atomic, autoretry_for=(Exception,)),
            'generator': define(generator, base=Atomic),
        }.items():
            for outcome, result in ('commit', None), ('rollback', 'REJECTED'):
                with self.subTest(name, outcome=outcome):
                    lease = Lease()
                    self.assertEqual((deliver(task, lease)[0], steps.pop(), sent()), (result, outcome, []))

    def test_a_base_class_does_not_retry_a_lost_task_for_ever(self) -> None:
        def stubborn(task: celery.Task) -> None:
            for _ in range(3):
                try:
                    task.run()
                except Exception:
                    steps.append('again')

        lease = Lease()
        self.assertEqual(deliver(define(lambda: lease.lose(), __call__=stubborn), lease)[0], 'REJECTED')
        self.assertEqual(steps, ['again'])

    def test_a_base_class_still_finds_the_parameters(self) -> None:
        task = define(lambda task, order_id=0: None, base=Based, bind=True)
        deliver(task, Lease())
        self.assertEqual(inspect.getcallargs(task.run, 7), {'task': task, 'order_id': 7})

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

    def test_an_early_acknowledgement_of_a_leased_task_gets_one_warning(self) -> None:
        by_option = define(lambda: None, acks_late=False)
        by_class = define(lambda: None, base=type('Early', (celery.Task,), {'acks_late': False}))
        deliveries = [
            (by_option, Lease().headers), (by_class, {'headers': Lease().headers}),
            (define(lambda: None, acks_late=False), {}), (define(lambda: None), Lease().headers),
        ]
        with self.assertLogs('fencerider') as logs:
            for task, request in deliveries * 2:
                signals.task_received.send(mock.Mock(), request=mock.Mock(task=task, request_dict=request))
        self.assertEqual([record.args for record in logs.records], [(by_option.name,), (by_class.name,)])

    def test_a_retry_does_not_copy_the_wish_of_its_sender(self) -> None:
        task = define(lambda task: task.retry(countdown=0), bind=True, acks_late=False)
        deliver(task, None, headers={'x-fencerider-lease': 'sender', DROP: True})
        self.assertEqual(sent(), [('sender', None)])

    def test_sigterm_stops_the_worker_although_its_exception_is_ignored(self) -> None:
        self.addCleanup(signal.signal, signal.SIGTERM, signal.SIG_DFL)
        self.addCleanup(setattr, state, 'should_stop', None)
        install_worker_term_handler(mock.Mock(hostname='worker'))

        with contextlib.suppress(SystemExit):  # as in the callback of a weak reference
            signal.raise_signal(signal.SIGTERM)

        self.assertRaises(SystemExit, state.maybe_shutdown)


class OptimizedTasks(Tasks):
    @classmethod
    def setUpClass(cls) -> None:
        trace.setup_worker_optimizations(app)
        cls.addClassCleanup(trace.reset_worker_optimizations, app)
        BUILT_EARLIER.__trace__ = trace.build_tracer(BUILT_EARLIER.name, BUILT_EARLIER, app=app)


unittest.main()
