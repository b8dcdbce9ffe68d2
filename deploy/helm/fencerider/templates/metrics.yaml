{{- $pod := .Files.Get "sidecar.yaml" | fromYaml }}
{{- $labels := mergeOverwrite (include "fencerider.labels" . | fromYaml) .Values.metrics.labels }}
{{- if .Values.metrics.podMonitor }}
---
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: {{ quote .Values.name }}
  labels: {{- toYaml $labels | nindent 4 }}
spec:
  selector:
    matchLabels: {{ toJson $pod.labels }}
  podMetricsEndpoints:
    - port: {{ (first $pod.sidecar.ports).name }}
{{- end }}
{{- with .Values.metrics.prometheusRule }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: {{ quote $.Values.name }}
  labels: {{- toYaml $labels | nindent 4 }}
spec: {{- nindent 2 . }}
{{- end }}
