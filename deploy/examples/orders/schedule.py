"""Schedules the task `report` from named_tasks.py every five seconds. Run it with `celery -A schedule beat`."""
from named_tasks import app, report

app.conf.beat_schedule = {'report': {'task': report.name, 'schedule': 5}}
app.conf.beat_sync_every = 1  # save the schedule after each task, so a replica that takes over doesn't resend that task
