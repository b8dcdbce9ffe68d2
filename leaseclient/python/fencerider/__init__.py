"""Names a job's lease in its writes, and cancels the job when that lease is lost.

    with fencerider.Job(properties.headers) as job:    # or "async with"
        requests.put(url, json=doc, headers=job.http)
        channel.basic_publish(exchange, key, body, pika.BasicProperties(headers=job.amqp))
    channel.basic_ack(tag)

    fencerider.install(app)    # Celery

A job without a lease (no sidecar, observe mode, no key) names nothing, and is never cancelled.

Threads and child processes inherit no job. A process that outlives its job must name the lease itself, or it can write
under a later one. Requests name a lease by themselves only at the host and port of COUCHDB_URL, by default localhost:5984.
"""
from . import testing
from ._celery import install
from ._job import Job, LeaseLost, current

__all__ = ['Job', 'LeaseLost', 'current', 'install', 'testing']
