"""Names a job's lease in its writes, and cancels the job when that lease is lost.

    with fencerider.Job(properties.headers) as job:    # or "async with"
        requests.put(url, json=doc, headers=job.http)
        channel.basic_publish(exchange, key, body, pika.BasicProperties(headers=job.amqp))
    channel.basic_ack(tag)

    fencerider.install(app)    # Celery

A job without a lease (no sidecar, observe mode, no key) names nothing, and is never cancelled.

Threads and child processes inherit no job. A process that outlives its job must name the lease itself, or it can write
under a later one. Requests name a lease by themselves only at the host and port of COUCHDB_URL, by default localhost:5984.

Limits:

- Python 3.10 does not count cancellations. Under "async with" there, your own cancel() also ends as LeaseLost if the job is
  lost before it has left the block.
- install wraps the run of each task, also that of a coroutine, so that a lost task raises instead of returning. So a base class
  must read the parameters with inspect.signature. getfullargspec, __code__ and __kwdefaults__ show those of the wrapper.
- Where a lost task's process stays, its exception is also Celery's Reject, which "except Exception" catches. The task runs
  again, whatever that handler raises or returns.
- To find the names of parameters, the first send_task creates the producer's tasks. Later changes of settings such as
  task_annotations do not reach them.
- A handler of task_prerun runs before install knows the task's lease. Under "unnamed: deny", move its writes into the task, or
  pass them the headers fencerider.Job(vars(task.request)).http.
- A task with its own Strategy names no lease and is not stopped, unless that strategy leaves the task to Celery's own. Celery's
  main process never reports it as stopped.
- A task with rate_limit holds its key while it waits in an idle worker, so other tasks of that key wait, too.
- "celery inspect" does not list the tasks that wait in the sidecar.
"""
from . import testing
from ._celery import install
from ._job import Job, LeaseLost, current

__all__ = ['Job', 'LeaseLost', 'current', 'install', 'testing']
