"""An ordinary queue worker that knows nothing of leases. The work of a job is to read a line from
standard input, so the demo decides how long a job takes.
"""

import json
import os

import pika

from worker import write

channel = pika.BlockingConnection(pika.URLParameters(os.environ["AMQP_URL"])).channel()
channel.basic_qos(prefetch_count=1)
for delivery, _, body in channel.consume("jobs"):
    job = json.loads(body)
    print(job["name"], flush=True)
    result = write(job["order_id"], input())
    channel.basic_ack(delivery.delivery_tag)
    print(json.dumps(result), flush=True)
