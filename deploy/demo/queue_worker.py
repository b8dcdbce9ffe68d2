"""An ordinary queue worker that doesn't know about leases. Each job blocks until it has read a line
from standard input, which lets the demo control how long the job takes.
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
