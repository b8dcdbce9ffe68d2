{{- define "fencerider.labels" -}}
app.kubernetes.io/name: fencerider
app.kubernetes.io/instance: {{ quote .Release.Name }}
{{- end }}

{{- define "fencerider.image" -}}
{{ .Values.image | default (print "fencerider:" .Chart.AppVersion) }}
{{- end }}

{{/* The variables of all sidecars. A sidecar logs in for its worker, which then has no password with which to go round it. */}}
{{- define "fencerider.settings" -}}
{{- if not .Values.valkey.url }}{{ fail "set valkey.url, such as valkey://fencerider@valkey:6379" }}{{ end }}
{{- if not (or .Values.couchdb.url .Values.amqp.url) }}{{ fail "set couchdb.url or amqp.url, or both" }}{{ end }}
{{- if not (or .Values.couchdb.url .Values.config.FENCERIDER_REGISTRY_URL (hasKey .Values.config "FENCERIDER_REGISTRY")) }}
  {{- fail "without couchdb.url there is no registry of fencing tokens: set config.FENCERIDER_REGISTRY_URL, or config.FENCERIDER_REGISTRY=off (each restart of Valkey stops all jobs until `fencerider recover`), or config.FENCERIDER_REGISTRY=trust-store (jobs continue, with tokens from Valkey's clock)" }}
{{- end }}
{{- $all := dict "FENCERIDER_VALKEY_URL" .Values.valkey.url }}
{{- with .Values.couchdb.url }}{{ $_ := set (set $all "FENCERIDER_COUCHDB_URL" .) "FENCERIDER_COUCH_LOGIN" "sidecar" }}{{ end }}
{{- with .Values.amqp.url }}{{ $_ := set (set $all "FENCERIDER_AMQP_URL" .) "FENCERIDER_AMQP_LOGIN" "sidecar" }}{{ end }}
{{- range $name, $value := .Values.config }}
  {{- /* Helm reads the word off as false, and would print a large number with an exponent. */}}
  {{- $_ := set $all $name (ternary $value (toJson $value | replace "false" "off") (kindIs "string" $value)) }}
{{- end }}
{{- range $name, $value := $all }}
  {{- if or (regexMatch "_(PASSWORD|PEPPER|API_KEY)$" $name) (regexMatch "://[^/@]*:[^@]*@" $value) }}
    {{- fail (printf "%s would put a password into a config map: put the password into the secret %s" $name $.Values.auth.existingSecret) }}
  {{- end }}
{{- end }}
{{- range (.Files.Get "sidecar.yaml" | fromYaml).sidecar.env }}
  {{- if hasKey $all .name }}{{ fail (printf "config.%s cannot be set: the sidecar's container sets it" .name) }}{{ end }}
{{- end }}
{{- include "fencerider.check" (dict "chart" . "settings" $all "shared" true) }}
{{- toYaml $all }}
{{- end }}

{{- define "fencerider.files" -}}
{{- $all := dict }}
{{- range $name, $file := .Values.files }}{{ $_ := set $all $name $file }}{{ end }}
{{- with .Values.policy }}{{ $_ := set $all "policy.yaml" . }}{{ end }}
{{- range $name, $file := $all }}{{ if not (kindIs "string" $file) }}{{ $_ := set $all $name (toYaml $file) }}{{ end }}{{ end }}
{{- toYaml $all }}
{{- end }}

{{/*
The parts of a pod with a sidecar, as YAML: labels, annotations, sidecar, worker and volumes. The argument is a
dict of "chart", the context of this chart, and "settings", further variables of this sidecar.
*/}}
{{- define "fencerider.pod" -}}
{{- $values := .chart.Values }}
{{- include "fencerider.check" (dict "chart" .chart "settings" (.settings | default dict)) }}
{{- $sum := print (include "fencerider.settings" .chart) (include "fencerider.files" .chart) | sha256sum }}
{{- /* A random token would replace the pods at every upgrade. Nobody can guess the id of the secret, where Helm can look it up. */}}
{{- $secret := lookup "v1" "Secret" .chart.Release.Namespace $values.auth.existingSecret }}
{{- $token := list (dig "metadata" "uid" "" $secret) .chart.Release.Name .chart.Release.Namespace $sum .settings | toJson | sha256sum | trunc 32 }}
{{- $pod := .chart.Files.Get "sidecar.yaml" | replace "@PROBE_TOKEN@" $token | replace "@NAME@" $values.name | replace "@SECRET@" $values.auth.existingSecret | replace "@IMAGE@" (include "fencerider.image" .chart) | fromYaml }}
{{- range $field, $value := $values.sidecar }}{{ $_ := set $pod.sidecar $field $value }}{{ end }}
{{- range $name, $value := .settings }}
  {{- $_ := set $pod.sidecar "env" (append $pod.sidecar.env (dict "name" $name "value" (toString $value))) }}
{{- end }}
{{- toYaml (set $pod "annotations" (dict "checksum/fencerider" $sum)) }}
{{- end }}
