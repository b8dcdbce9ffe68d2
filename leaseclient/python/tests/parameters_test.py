"""Which names does a producer send for a task's positional arguments?"""
import contextlib
import functools
import types
import unittest
import uuid
from collections.abc import Callable, Iterator
from unittest import mock

import celery
import fencerider
from celery.app import trace
from django.db import transaction
from fencerider.testing import Lease

HEADER = 'fencerider-parameters'
BOTH = 'user,order_id'
Function = Callable[..., object]
publish = mock.patch('kombu.Producer.publish').start()


def application(**settings: object) -> celery.Celery:
    app = celery.Celery(broker='memory://', task_acks_late=True, **settings)
    fencerider.install(app)
    return app


def define(function: Function, **options: object) -> celery.Task:
    function.__name__ = 'work'
    return APP.task(name=uuid.uuid4().hex, typing=False, shared=False, **options)(function)


def names(_: object = None) -> object:
    """Returns the header of the latest message."""
    return publish.call_args.kwargs['headers'].get(HEADER)


def ship(user: object, order_id: object = None) -> None:
    pass


def bound(self: object, user: object, order_id: object = None) -> None:
    pass


def with_session(function: Function, arguments: tuple[object, ...]) -> object:
    return function('session', *arguments)


def decorators(function: Function) -> dict[str, Function]:
    def passes(*args: object, **kwargs: object) -> object:
        return function(*args, **kwargs)

    def passes_first(user: object, *args: object) -> object:
        return function(user, *args)

    def spells_out(order_id: object, note: object) -> object:
        return function('session', order_id)

    def adds(*args: object) -> object:
        return function('session', *args)

    def removes(*args: object) -> object:
        return function(*args[1:])

    def takes_first(tenant: object, *args: object) -> object:
        return function(*args)

    def assigns(*args: object) -> object:
        args = args[::-1]
        return function(*args)

    def hides(*args: object) -> object:
        return (lambda *args: function(*args))(0, args[0])

    def adds_sometimes(*args: object) -> object:
        return function(*args) if args[0] else functools.partial(function, 'session')(*args)

    def adds_to_a_tuple(*args: object) -> object:
        return function(*args) if args[0] else functools.partial(function, *('session',) + args)()

    def hands_over(*args: object) -> object:
        return function(*args) if args[0] else with_session(function, arguments=args)

    def logs(*args: object) -> object:
        print(function.__name__, args, repr(function), *map(repr, args))
        return function(*args)

    found: list[Function] = [
        passes, passes_first, logs, spells_out, adds, removes, takes_first, assigns, hides,
        adds_sometimes, adds_to_a_tuple, hands_over,
    ]
    return {each.__name__: functools.wraps(function)(each) for each in found}


def as_sentry_does(function: Function) -> Function:
    """In a worker, Sentry puts a wrapper with two callees around each task's `run` or `__call__`."""
    traced = scope()(function)

    def runner(*args: object) -> object:
        return traced(*args) if args else function(*args)

    wrapper = types.FunctionType(runner.__code__, {'__name__': 'sentry_sdk.utils'}, closure=runner.__closure__)
    return functools.wraps(function)(wrapper)


@contextlib.contextmanager
def scope() -> Iterator[None]:
    yield


class InContext(celery.Task):  # type: ignore[misc]
    def __call__(self, *args: object, **kwargs: object) -> object:
        with scope():
            return self.run(*args, **kwargs)


class Derived(InContext):
    @scope()
    def __call__(self, *args: object, **kwargs: object) -> object:
        return super().__call__(*args, **kwargs) if args else InContext.__call__(self, *args, **kwargs)


class WithSession(InContext):
    def __call__(self, *args: object, **kwargs: object) -> object:
        return super().__call__('session', *args, **kwargs)


APP = application()


class Parameters(unittest.TestCase):
    def test_only_certain_names_are_sent(self) -> None:
        decorated = decorators(ship)
        for name, (task, want) in {
            'function': (define(ship), BOTH),
            'bind and autoretry_for': (define(bound, bind=True, autoretry_for=(KeyError,)), BOTH),
            'class': (APP.register_task(type('Ship', (celery.Task,), {'run': bound})), BOTH),
            'further arguments': (define(lambda user, *rest, order_id=0: None), 'user'),
            'only further arguments': (define(lambda *order_id: None), None),
            'transaction of Django': (define(transaction.atomic(bound), bind=True), BOTH),
            'base class': (define(ship, base=InContext), BOTH),
            'derived class': (define(ship, base=Derived), BOTH),
            'base class that adds': (define(ship, base=WithSession), None),
            'Sentry': (define(as_sentry_does(ship)), BOTH),
            'Sentry and a base class': (define(ship, __call__=as_sentry_does(InContext.__call__)), BOTH),
            'Sentry and one that adds': (define(as_sentry_does(decorated['adds'])), None),
            'passes': (define(decorated.pop('passes')), BOTH),
            'passes_first': (define(decorated.pop('passes_first')), BOTH),
            'logs': (define(decorated.pop('logs')), BOTH),
            'spells_out': (define(decorated.pop('spells_out')), 'order_id,note'),
            'takes_first': (define(decorated.pop('takes_first')), 'tenant'),
            **{name: (define(moves), None) for name, moves in decorated.items()},
            'passes to one that adds': (define(scope()(decorated['adds'])), None),
            'no source': (define(functools.wraps(ship)(eval('lambda f: lambda *args: f(0, *args)')(ship))), None),
            'no function': (define(ship, run=max), None),
            'no hash': (define(ship, run=[]), None),
            'too long': (define(eval(f'lambda {"a" * 2000}: None')), None),
        }.items():
            with self.subTest(name), self.assertNoLogs(level='WARNING'):
                self.assertEqual(names(task.delay('ann', 7)), want)

    def test_a_copied_header_is_replaced(self) -> None:
        task, stale = define(ship), {HEADER: 'order_id'}
        self.assertEqual(names(task.apply_async(['ann'], {'order_id': 7}, headers=stale)), 'user')
        self.assertIsNone(names(task.apply_async([], {'user': 'ann'}, headers=stale)))
        self.assertIsNone(names(task.apply_async(['ann'], {'user': 'bob'}, headers=stale)))
        self.assertIsNone(names(APP.send_task('unknown', ['ann'], headers=stale)))
        self.assertIsNone(names(application(task_protocol=1).send_task(task.name, ['ann'], headers=stale)))

    def test_a_worker_sends_the_same_names_and_keeps_none(self) -> None:
        def work(task: celery.Task, user: object, order_id: object = None) -> None:
            task.retry(args=[user, 7])

        task, headers = define(work, bind=True, base=InContext), {HEADER: 'user'}
        task.__trace__ = trace.build_tracer(task.name, task, app=APP)
        task.__trace__('id', ['ann'], {}, dict(Lease().headers, id='id', delivery_info={}, headers=headers))
        self.assertEqual((names(), headers), (BOTH, {}))

    def test_a_call_by_name_does_not_finalize_the_application(self) -> None:
        app = application()
        for name, decorator in ('own', functools.partial(app.task, shared=False)), ('shared', celery.shared_task):
            decorator(name=name)(ship)
            self.assertEqual(names(app.send_task(name, ['ann', 7])), BOTH)
        self.assertFalse(app.finalized)

    def test_no_task_gets_a_second_function(self) -> None:
        """Celery 5.7 warns of that."""
        def plugin(app: celery.Celery) -> None:
            @app.task(name='plugin', shared=False, lazy=False)
            def work(user: object) -> None:
                pass

        app = application()
        celery._state.connect_on_app_finalize(plugin)

        with mock.patch.object(app, '_task_from_fun', wraps=app._task_from_fun) as create:
            self.assertEqual(names(app.send_task('plugin', ['ann'])), 'user')
            app.task(name='later')(ship)
            app.send_task('unknown', ['ann'])
            app.finalize()

        functions = {(call.kwargs['name'], call.args[0]) for call in create.call_args_list}
        self.assertCountEqual([name for name, _ in functions], app.tasks)
        self.assertIn('celery.chord', application().tasks)

    def test_two_applications_disagree(self) -> None:
        other = celery.Celery(broker='memory://').task(name=define(ship).name, shared=False)(bound)
        self.assertIsNone(names(other.delay('ann', 7)))


unittest.main()
