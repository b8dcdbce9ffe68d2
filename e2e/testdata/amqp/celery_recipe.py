"""The example's Celery app with a task that is retried. Run as a program, it is a producer that knows nothing of targets."""
import sys

from celery import Task

from celery_worker import app, count_in
from results import count


@app.task(name='second_try', bind=True)
def second_try(self: Task, target_id: str) -> None:
    if not self.request.retries:
        raise self.retry(countdown=1)
    count(target_id)


@app.task(name='after')
def after(_result: None, target_id: str) -> None:
    count(target_id)


if __name__ == '__main__':
    url, node = sys.argv[1:]
    count_in.delay(url)
    count_in.apply_async([url], countdown=1)
    second_try.delay(url)
    (count_in.s(url) | count_in.si(url) | after.s(target_id=url)).delay()
    sys.exit(0 if any(app.control.ping([node], timeout=1) for _ in range(60)) else 'the worker answers no ping')
