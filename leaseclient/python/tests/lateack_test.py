"""Which tasks are acknowledged late? The test passes messages to Celery's strategy, and plays the pool's part."""
import types
import unittest
import uuid
from collections.abc import Callable
from unittest import mock

import celery
import fencerider
from billiard.einfo import ExceptionInfo
from celery import signals
from celery.app import trace
from celery.exceptions import WorkerLostError
from celery.worker.request import Request
from fencerider.testing import Lease

publish = mock.patch('kombu.Producer.publish').start()
Early = type('Early', (celery.Task,), {'acks_late': False})


def new_app(**options: object) -> celery.Celery:
    return celery.Celery(broker='memory://', set_as_current=False, **options)


def define(app: celery.Celery, function: Callable[..., object] = lambda: None, **options: object) -> celery.Task:
    """Defines a task, and calls install only after Celery has bound it."""
    function.__name__ = 'work'
    task = app.task(name=uuid.uuid4().hex, lazy=False, shared=False, **options)(function)
    fencerider.install(app)
    return task


class Delivery:
    """A message that the pool has accepted. `outcome` lists what the broker has been told."""

    def __init__(self, task: celery.Task, lease: Lease | None) -> None:
        consumer = mock.MagicMock(disable_rate_limits=True, event_dispatcher=None, hostname='worker')
        strategy = task.start_strategy(task.app, consumer)
        consumer.strategies = {task.name: strategy}
        headers = {'id': uuid.uuid4().hex, 'task': task.name, **(lease.headers if lease else {})}
        message = mock.Mock(headers=headers, payload=[[], {}, {}], properties={}, delivery_info={})
        self.outcome: list[str] = []
        strategy(message, None, lambda *_: self.outcome.append('ack'), lambda *args: self.outcome.append(f'requeue={args[-1]}'), [])
        self.request: Request = consumer.on_task_request.call_args.args[0]
        self.request.on_accepted(1, 0)

    def run(self) -> object:
        task = self.request.task.app.tasks[self.request.type]
        task.__trace__ = trace.build_tracer(task.name, task, app=task.app)
        return task.__trace__(self.request.id, (), {}, self.request.request_dict)[0]

    def lose_process(self) -> None:
        try:
            raise WorkerLostError
        except WorkerLostError:
            self.request.on_failure(ExceptionInfo(), return_ok=True)


class LateAcknowledgement(unittest.TestCase):
    def test_only_the_messages_with_a_lease_change(self) -> None:
        lease, task = Lease(), define(new_app(), lambda: fencerider.current().lease)
        before, leased, after = Delivery(task, None), Delivery(task, lease), Delivery(task, None)
        self.assertEqual([before.outcome, leased.outcome, after.outcome], [['ack'], [], ['ack']])
        self.assertEqual([before.run(), leased.run(), after.run()], [None, lease.id, None])

        for each in before, leased, after:
            each.request.on_success((False, None, 0))
            self.assertEqual(each.outcome, ['ack'])

    def test_an_explicit_choice_is_respected(self) -> None:
        def configured(**settings: object) -> celery.Celery:
            app = new_app()
            app.conf.update(settings)
            return app

        by_command_line, by_defaults, by_instance = new_app(), new_app(), define(new_app())
        by_command_line.config_from_cmdline(['task.acks_late=false'])
        by_defaults.add_defaults({'task_acks_late': False})
        by_instance.acks_late = False
        by_class = new_app().register_task(type('Own', (celery.Task,), {'name': 'own', 'acks_late': False})())
        fencerider.install(by_class.app)
        for way, task in {
            'decorator': define(new_app(), acks_late=False),
            'base class': define(new_app(), base=Early),
            'task_cls': define(new_app(task_cls=Early)),
            'own class': by_class,
            'instance': by_instance,
            'annotation': define(configured(task_annotations={'*': {'acks_late': False}})),
            'setting': define(configured(task_acks_late=False)),
            'old setting': define(celery.Celery(set_as_current=False, config_source={'CELERY_ACKS_LATE': False})),
            'object': define(new_app(config_source=types.SimpleNamespace(task_acks_late=False))),
            'namespace': define(new_app(namespace='CELERY', config_source=types.SimpleNamespace(CELERY_TASK_ACKS_LATE=False))),
            'command line': define(by_command_line),
            'add_defaults': define(by_defaults),
        }.items():
            with self.subTest(way), self.assertLogs('fencerider'):
                self.assertEqual(Delivery(task, Lease()).outcome, ['ack'])

    def test_other_settings_are_no_choice(self) -> None:
        with_bound_base = new_app()
        for way, task in {
            'annotation': define(new_app(config_source={'task_annotations': {'*': {'max_retries': 1}}})),
            'old names': define(celery.Celery(set_as_current=False, config_source={'CELERY_IGNORE_RESULT': True})),
            'namespace': define(new_app(namespace='CELERY', config_source=types.SimpleNamespace(CELERY_TASK_IGNORE_RESULT=True))),
            'name that Celery ignores': define(new_app(namespace='CELERY', config_source={'CELERY_ACKS_LATE': True})),
            'bound base class': define(with_bound_base, base=type(define(with_bound_base))),
        }.items():
            with self.subTest(way):
                self.assertEqual(Delivery(task, Lease()).outcome, [])

    def test_the_application_decides_about_a_lost_process(self) -> None:
        for rejects, outcome in (None, 'ack'), (True, 'requeue=True'):
            delivery = Delivery(define(new_app(), reject_on_worker_lost=rejects), Lease())
            delivery.lose_process()
            self.assertEqual(delivery.outcome, [outcome])

    def test_a_hard_time_limit_acknowledges(self) -> None:
        delivery = Delivery(define(new_app()), Lease())
        with self.assertLogs('celery.worker.request'):
            delivery.request.on_timeout(False, 1)
        self.assertEqual(delivery.outcome, ['ack'])

    def test_a_revoked_task_is_acknowledged_and_reaches_its_handlers(self) -> None:
        task, revoked = define(new_app()), []
        signals.task_revoked.connect(lambda sender, **_: revoked.append(sender.name), sender=task, weak=False)
        delivery = Delivery(task, Lease())
        delivery.request.terminate(mock.Mock())
        self.assertEqual((delivery.outcome, revoked), (['ack'], [task.name]))

    def test_a_retry_message_has_no_trace_of_the_choice(self) -> None:
        Delivery(define(new_app(), lambda task: task.retry(countdown=0), bind=True), Lease()).run()
        self.assertNotIn('acks_late', str(publish.call_args.kwargs['headers']))


unittest.main()
