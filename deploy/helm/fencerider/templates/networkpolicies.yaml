{{- if .Values.networkPolicy.enabled }}
{{- $pod := .Files.Get "sidecar.yaml" | fromYaml }}
{{- range .Values.networkPolicy.servers }}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ $.Values.name }}-{{ .name }}
  labels: {{- include "fencerider.labels" $ | nindent 4 }}
spec:
  podSelector:
    matchLabels: {{ toJson .labels }}
  policyTypes: [Ingress]
  ingress:
    - from:
        - podSelector:
            matchLabels: {{ toJson $pod.labels }}
      ports:
        {{- range .ports }}
        - {protocol: TCP, port: {{ . }}}
        {{- end }}
    - from:
        - podSelector:
            matchLabels: {{ toJson .labels }}
        {{- range $.Values.networkPolicy.also }}
        - {{ toJson . }}
        {{- end }}
{{- end }}
{{- with .Values.networkPolicy.monitoring }}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ $.Values.name }}-sidecars
  labels: {{- include "fencerider.labels" $ | nindent 4 }}
spec:
  podSelector:
    matchLabels: {{ toJson $pod.labels }}
  policyTypes: [Ingress]
  ingress:
    - from: {{ toJson . }}
      ports:
        - {protocol: TCP, port: {{ (first $pod.sidecar.ports).containerPort }}}
{{- end }}
{{- end }}
