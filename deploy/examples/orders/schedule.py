"""Sends the task `report` of named_tasks.py every five seconds. Run it with `celery -A schedule beat`."""
from named_tasks import app, report

app.conf.beat_schedule = {'report': {'task': report.name, 'schedule': 5}}
app.conf.beat_sync_every = 1  # saves each tick, so that the next replica does not send it again
