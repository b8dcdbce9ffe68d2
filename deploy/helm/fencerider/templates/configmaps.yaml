apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ quote .Values.name }}
  labels: {{- include "fencerider.labels" . | nindent 4 }}
data: {{- include "fencerider.settings" . | nindent 2 }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ .Values.name }}-files
  labels: {{- include "fencerider.labels" . | nindent 4 }}
data: {{- include "fencerider.files" . | nindent 2 }}
