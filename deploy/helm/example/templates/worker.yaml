{{- $settings := dict "FENCERIDER_POLICY_FILE" "/etc/fencerider/policy.yaml" }}
{{- $pod := include "fencerider.pod" (dict "chart" .Subcharts.fencerider "settings" $settings) | fromYaml }}
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ .Release.Name }}
spec:
  selector:
    matchLabels: {app: {{ quote .Release.Name }}}
  template:
    metadata:
      annotations: {{- toYaml $pod.annotations | nindent 8 }}
      labels:
        app: {{ quote .Release.Name }}
        {{- toYaml $pod.labels | nindent 8 }}
    spec:
      # 30 s for the worker, then 30 s for the sidecar.
      terminationGracePeriodSeconds: 60
      initContainers: {{- list $pod.sidecar | toYaml | nindent 8 }}
      containers:
        - name: worker
          image: {{ quote .Values.image }}
          securityContext: {{- toYaml $pod.sidecar.securityContext | nindent 12 }}
          {{- toYaml $pod.worker | nindent 10 }}
      volumes: {{- toYaml $pod.volumes | nindent 8 }}
