"""Names a job's lease in its writes, and cancels the job when that lease is lost.

    with fencerider.Job(properties.headers) as job:    # or "async with"
        requests.put(url, json=doc, headers=job.http)
        channel.basic_publish(exchange, key, body, pika.BasicProperties(headers=job.amqp))
    channel.basic_ack(tag)

    fencerider.install(app)    # Celery

A job without a lease (no sidecar, observe mode, no key) names nothing, and is never cancelled.
"""
from . import testing
from ._celery import install
from ._job import Job, LeaseLost, current

__all__ = ['Job', 'LeaseLost', 'current', 'install', 'testing']
