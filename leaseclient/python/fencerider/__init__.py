"""Adds a job's lease ID to its writes, and interrupts the job if it loses that lease.

    with fencerider.Job(properties.headers) as job:    # or "async with"
        requests.put(url, json=doc, headers=job.http)
        channel.basic_publish(exchange, key, body, pika.BasicProperties(headers=job.amqp))
    channel.basic_ack(tag)

    fencerider.install(app)    # Celery

A job has no lease if there is no sidecar, if the sidecar is in observe mode, or if the job has no
key. Such a job sends no lease ID and is never interrupted.

Threads and child processes don't inherit the current job. A process that outlives its job must send
the lease ID itself, or its writes could be accepted under a later job's lease. Inside a Celery task
or Job.call, the lease ID is added automatically, but only to HTTP requests for the host and port of
COUCHDB_URL (localhost:5984 by default).

Cleaning up after a Celery task, in the prefork pool with task_reject_on_worker_lost:

- The task's finally blocks run first, and then the worker_process_shutdown handlers. task_postrun
  handlers run if Celery terminated the task (SystemExit), but not after LeaseLost.
- After a lost lease, all of this must finish within install's grace period. If a finally block is
  still waiting for a subprocess by then, LeaseLost is raised again and the task has 1 more second.
- If Celery terminates a task that holds its lease, the subprocesses are killed one grace period
  after the finally blocks have finished. Shutdown handlers that are still running then have another
  grace period, plus one second. After a second SIGTERM, all remaining cleanup must finish within
  one grace period.
- os._exit first waits for the task's subprocesses or kills them, so it can take as long as the
  grace period.
- A shutdown handler that awaits a stale task's coroutine must use asyncio.gather with
  return_exceptions=True. Otherwise, the CancelledError keeps the remaining handlers from running.
- After revoke(terminate=True), the subprocesses are suspended while the shutdown handlers run. A
  handler that waits for one is blocked for the whole grace period. A handler that needs a response
  from one, as multiprocessing's Pool.terminate does, doesn't finish before the process exits.
- If a task replaces SystemExit with another exception, its process keeps running after the
  subprocesses have been killed. If they belonged to a multiprocessing pool, a later call to the
  pool's terminate method can hang.

Limitations:

- Python 3.10 doesn't count task cancellations. On that version, if you cancel() a task inside
  "async with" and the job loses its lease before the block exits, the block raises LeaseLost
  instead of CancelledError.
- install wraps each task's `run` method, including coroutines, so that a task that has lost its
  lease raises instead of returning. A base class must therefore read the task's parameters with
  inspect.signature. getfullargspec, __code__ and __kwdefaults__ describe the wrapper.
- If a task loses its lease in a configuration where its process doesn't exit, the LeaseLost that
  its base class sees is also a Celery Reject, so "except Exception" catches it. The task is
  requeued regardless of what that handler raises or returns.
- The first send_task call instantiates the producer's tasks in order to find their parameter names.
  Later changes to settings such as task_annotations don't affect those tasks.
- A task_prerun handler runs before the library knows the task's lease, so its writes carry no lease
  ID. Under "unnamed: deny", move those writes into the task, or pass them the headers
  fencerider.Job(vars(task.request)).http.
- A task with a custom Strategy sends no lease ID and isn't stopped, unless that strategy delegates
  to Celery's default strategy. Even then, Celery's main process never reports the task as stopped.
- A task with rate_limit holds its lease while it waits in an idle worker, which blocks other tasks
  with the same key.
- "celery inspect" doesn't list tasks that are waiting in the sidecar.
"""
from . import testing
from ._celery import install
from ._job import Job, LeaseLost, current

__all__ = ['Job', 'LeaseLost', 'current', 'install', 'testing']
