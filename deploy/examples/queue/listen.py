"""Prints each lease that the sidecar loses. A worker would cancel the job of that target."""
import json
import os
import socket

sidecar = socket.socket(socket.AF_UNIX)
sidecar.connect(os.environ['FENCERIDER_EVENTS_SOCKET'])
print('listening', flush=True)
for event in map(json.loads, sidecar.makefile()):
    if event['event'] == 'lease_lost':
        print(f"stop working on {event['lease']['lock_identity']['target_id']}: {event['reason']}", flush=True)
