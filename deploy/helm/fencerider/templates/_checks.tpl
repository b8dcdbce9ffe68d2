{{/*
Fails for settings with which no sidecar starts. The argument is a dict of "chart", the context of this chart,
"settings", and "shared" for the settings of all sidecars: a single workload may mount files of its own.
The job of the installation checks what a template cannot: times, contradictions, and the text of files.
*/}}
{{- define "fencerider.check" -}}
{{- $known := .chart.Files.Get "settings.yaml" | fromYaml }}
{{- $files := include "fencerider.files" .chart | fromYaml }}
{{- range $name, $given := .settings }}
  {{- $value := toString $given | trim | trimAll "\"'" | trim }}
  {{- $rule := get $known $name | default dict }}
  {{- if regexMatch "^FENCERIDER_(TEST_|SERVICE_|PORT(_|$)|(LEASE_ID|FENCING_TOKEN|EVENTS_SOCKET|RUN_BY)$)" $name }}
  {{- else if not (hasKey $known $name) }}
    {{- if hasPrefix "FENCERIDER_" $name }}{{ fail (printf "%s is not a setting; `fencerider config --table` lists them" $name) }}{{ end }}
  {{- else if or (not $value) (contains "$(" $value) }}
  {{- else if and $rule.pattern (not (regexMatch (toString $rule.pattern) (lower $value))) }}
    {{- fail (printf "%s must be %s" $name $rule.want) }}
  {{- else if and $rule.max (regexMatch "^-?[0-9]+$" $value) (or (lt (float64 $value) (float64 $rule.min)) (gt (float64 $value) (float64 $rule.max))) }}
    {{- fail (printf "%s must be from %s to %s" $name $rule.min $rule.max) }}
  {{- else if and $.shared (hasSuffix "_FILE" $name) (eq (dir $value) "/etc/fencerider") (not (hasKey $files (base $value))) }}
    {{- fail (printf "%s names %s, which is neither the chart's policy nor among its files" $name $value) }}
  {{- end }}
{{- end }}
{{- range $login, $url := dict "FENCERIDER_COUCH_LOGIN" "FENCERIDER_COUCHDB_URL" "FENCERIDER_AMQP_LOGIN" "FENCERIDER_AMQP_URL" }}
  {{- $address := get $.settings $url | toString }}
  {{- if and (eq (get $.settings $login | toString) "sidecar") $address (not (contains "@" $address)) }}
    {{- fail (printf "%s needs a user, as in fencerider@host, since the sidecar logs in for its worker" $url) }}
  {{- end }}
{{- end }}
{{- end }}
