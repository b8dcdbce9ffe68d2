"""Inspects the decorators and `__call__` methods that wrap a Celery task's function."""
from __future__ import annotations

import ast
import inspect
import re
import types

# Packages whose wrappers are trusted to pass arguments through unchanged. Sentry is listed because
# it wraps every task in a worker, in a way that _only_forwards can't analyze.
KNOWN_PACKAGES = ('celery.app.', 'sentry_sdk.', f'{__package__}.')


def custom_calls(task_class: type) -> list[object]:
    """Returns the `__call__` methods that the application has defined in a task class or its bases.
    """
    calls = [unwrapped(vars(cls)['__call__']) for cls in task_class.__mro__ if '__call__' in vars(cls)]
    return [call for call in calls if not _is_known(call)]


def unwrapped(function: object) -> object:
    """Strips the wrappers added by Celery, Sentry and this library, which are known not to
    rearrange arguments or open transactions.
    """
    while _is_known(function) and hasattr(function, '__wrapped__'):
        function = function.__wrapped__
    return function


def _is_known(function: object) -> bool:
    # Use type() and __globals__, because a proxy can fake __class__ and functools.wraps copies
    # __module__.
    if type(function) is not types.FunctionType:
        return False
    module: str = function.__globals__.get('__name__', '')
    return module.startswith(KNOWN_PACKAGES)


def decorator_keeps_positions(wrapper: types.FunctionType) -> bool:
    """Reports whether a decorator's wrapper passes its positional arguments to the wrapped function
    unchanged.
    """
    inner = vars(wrapper).get('__wrapped__')
    if inner is None:
        return False
    cells = zip(wrapper.__code__.co_freevars, wrapper.__closure__ or ())
    names = [name for name, cell in cells if cell.cell_contents is inner]
    return _only_forwards(wrapper, plain='|'.join(names), bound='')


def call_keeps_positions(call: object) -> bool:
    """Reports whether a `__call__` method passes its positional arguments unchanged to `run` or to
    the next `__call__`.
    """
    if type(call) is not types.FunctionType:
        return False
    if hasattr(call, '__wrapped__'):
        inner = unwrapped(call.__wrapped__)
        return decorator_keeps_positions(call) and (_is_known(inner) or call_keeps_positions(inner))
    task = call.__code__.co_varnames[0]
    return _only_forwards(call, plain=r'[\w.]+\.__call__', bound=rf'{task}\.run|super\(.*\)\.__call__')


def _only_forwards(function: types.FunctionType, plain: str, bound: str) -> bool:
    """Reports whether a function's source code shows that it forwards its positional arguments
    unchanged.

    `plain` and `bound` are regular expressions that match the expected callees. A `plain` callee
    must receive all of the arguments, and a `bound` callee all except `self`.
    """
    definition = _definition_of(function)
    if not definition:
        return False
    declared = definition.args
    rest = [f'*{declared.vararg.arg}'] if declared.vararg else []
    own = [each.arg for each in declared.posonlyargs + declared.args] + rest
    nodes = [node for statement in definition.body for node in ast.walk(statement)]
    parameters = {name.lstrip('*') for name in own}
    if parameters & set(map(_name_bound_by, nodes)):
        return False

    verdicts = []
    for node in nodes:
        if not isinstance(node, ast.Call):
            continue
        callee, given = ast.unparse(node.func), list(map(ast.unparse, node.args))
        if re.fullmatch(plain, callee):
            verdicts.append(given == own)
        elif re.fullmatch(bound, callee):
            verdicts.append(given == own[1:])
        elif set(rest) & set(given) or _passes_callee_and_parameter(node, f'{plain}|{bound}', parameters):
            # An unknown function receives the arguments, and might rearrange them before it calls
            # the task.
            return False
    return bool(verdicts) and all(verdicts)


def _passes_callee_and_parameter(call: ast.Call, callee: str, parameters: set[str]) -> bool:
    """Reports whether a call's arguments include both a function that matches `callee` and one of
    `parameters`, as in helper(function, args).
    """
    given = [*call.args, *(keyword.value for keyword in call.keywords)]
    others = [each for each in given if not re.fullmatch(callee, ast.unparse(each))]
    names = {node.id for each in others for node in ast.walk(each) if isinstance(node, ast.Name)}
    return len(others) < len(given) and bool(names & parameters)


def _definition_of(function: types.FunctionType) -> ast.FunctionDef | ast.AsyncFunctionDef | None:
    try:
        source = inspect.getsource(function.__code__)
        tree = ast.parse('if True:\n' + source if source[:1].isspace() else source)
    except (OSError, SyntaxError):
        return None
    for node in ast.walk(tree):
        if isinstance(node, (ast.FunctionDef, ast.AsyncFunctionDef)):
            return node if node.name == function.__code__.co_name else None
    return None


def _name_bound_by(node: ast.AST) -> str:
    if isinstance(node, ast.Name) and isinstance(node.ctx, ast.Store):
        return node.id
    return node.arg if isinstance(node, ast.arg) else ''
