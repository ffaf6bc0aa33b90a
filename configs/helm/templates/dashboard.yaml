{{- if .Values.monitoring.enabled }}
{{- $job := include "replica.job" . }}
{{- $dashboard := .Files.Get "files/dashboard.json" | fromJson }}
{{- /* Grafana needs another uid and title for the dashboard of each release. */}}
{{- $_ := set $dashboard "uid" (sha1sum $job) }}
{{- $_ = set $dashboard "title" (printf "%s of %s" $dashboard.title $job) }}
{{- range $variable := $dashboard.templating.list }}
{{- if eq $variable.name "job" }}
{{- $_ = set $variable "current" (dict "text" $job "value" $job) }}
{{- end }}
{{- end }}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "replica.fullname" . }}-dashboard
  # Grafana's own chart can load ConfigMaps with this label.
  labels: {grafana_dashboard: "1"}
data:
  {{ .Release.Namespace }}.{{ include "replica.fullname" . }}.json: {{ toJson $dashboard | quote }}
{{- end }}
