{{- /*
Nobody can change the pods of a Job, so the name has their hash, and an upgrade replaces the Job. A hook would not do:
with --wait, Helm runs it when the sidecars of the release are ready, and these wait for the namespace.
*/}}
{{- if .Values.init.enabled }}
{{- $pod := include "fencerider.pod" (dict "chart" .) | fromYaml }}
{{- $container := omit $pod.sidecar "restartPolicy" "ports" "startupProbe" "livenessProbe" "readinessProbe" }}
{{- $_ := set $container "args" (prepend .Values.init.args "init") }}
{{- $env := list }}
{{- range $container.env }}{{ if ne .name "FENCERIDER_SERVICE_PROBE_TOKEN" }}{{ $env = append $env . }}{{ end }}{{ end }}
{{- $_ := set $container "env" $env }}
{{- /* `fencerider config` refuses the settings, the policy and the workers file that a sidecar refuses. */}}
{{- $check := merge (dict "name" "check" "args" (list "config")) $container }}
{{- $policy := get (include "fencerider.files" . | fromYaml) "policy.yaml" }}
{{- /* The classes that a policy names may be a setting of single workloads. */}}
{{- if and $policy (or (not (contains "operation_class" $policy)) (hasKey .Values.config "FENCERIDER_OPERATION_CLASSES")) }}
  {{- $_ := set $check "env" (append $env (dict "name" "FENCERIDER_POLICY_FILE" "value" "/etc/fencerider/policy.yaml")) }}
{{- end }}
{{- $spec := dict "restartPolicy" "Never" "automountServiceAccountToken" false "enableServiceLinks" false
      "imagePullSecrets" .Values.imagePullSecrets "securityContext" .Values.podSecurityContext
      "initContainers" (list $check) "containers" (list $container) "volumes" $pod.volumes }}
{{- $template := dict "metadata" (pick $pod "labels" "annotations") "spec" $spec }}
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ .Values.name }}-init-{{ toJson $template | sha256sum | trunc 8 }}
  labels: {{- include "fencerider.labels" . | nindent 4 }}
spec:
  backoffLimit: 10
  # Exit code 2 is a mistake in the settings, which another try does not repair.
  podFailurePolicy:
    rules:
      - action: FailJob
        onExitCodes: {operator: In, values: [2]}
  template: {{- toYaml $template | nindent 4 }}
{{- end }}
