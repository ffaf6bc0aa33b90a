{{/* The name of all objects. */}}
{{- define "replica.fullname" -}}
{{ .Values.fullnameOverride | default .Release.Name }}
{{- end }}

{{/* The same, in quotes if YAML would take it for something else, such as `on`. */}}
{{- define "replica.name" -}}
{{ include "replica.fullname" . | toYaml }}
{{- end }}

{{- define "replica.secretName" -}}
{{ .Values.existingSecret | default (include "replica.fullname" .) | toYaml }}
{{- end }}

{{/* Not empty if Helm can ask the cluster. `helm template` and Argo CD cannot: there, each lookup is
empty, while a cluster returns a list even if it has no items. */}}
{{- define "replica.seesCluster" -}}
{{ if lookup "v1" "Service" .Release.Namespace "" }}true{{ end }}
{{- end }}

{{/* The port of /metrics. A sidecar serves /health and /live there too. */}}
{{- define "replica.metricsPort" -}}
{{ ternary 7002 .Values.monitoring.port (eq .Values.sidecar.enabled true) }}
{{- end }}

{{/* The label `job` that the Prometheus Operator gives to the targets of the PodMonitor. */}}
{{- define "replica.job" -}}
{{ .Release.Namespace }}/{{ include "replica.fullname" . }}
{{- end }}

{{- define "replica.gracePeriod" -}}
{{ .Values.terminationGracePeriodSeconds | default 120 | int }}
{{- end }}

{{/* `zoneLabel`, if the pods will have that label. An empty node.zone would end the node. */}}
{{- define "replica.podZoneLabel" }}
{{- $label := default "" .Values.zoneLabel }}
{{- $isCopiedLater := and (hasPrefix "topology.kubernetes.io/" $label) (semverCompare "<1.35-0" .Capabilities.KubeVersion.Version) }}
{{- $isOnlyOnMachines := or $isCopiedLater (eq $label "kubernetes.io/hostname") }}
{{- if or (not $isOnlyOnMachines) (hasKey (default dict .Values.podLabels) $label) }}
{{- $label }}
{{- end }}
{{- end }}

{{/* Not empty if the operator asks for a majority without naming its size. Otherwise the chart sets no
cluster.expect: any number of pods can shrink to one, which would then never serve. */}}
{{- define "replica.needsExpect" }}
{{- $cluster := default dict (.Values.config).cluster }}
{{- $policy := toString $cluster.without_majority }}
{{- $hasExpect := $cluster.expect }}
{{- range ternary .Values.sidecar.env .Values.env (eq .Values.sidecar.enabled true) }}
  {{- if eq .name "REPLICA__CLUSTER__WITHOUT_MAJORITY" }}
    {{- $policy = toString .value }}
  {{- else if eq .name "REPLICA__CLUSTER__EXPECT" }}
    {{- $hasExpect = true }}
  {{- end }}
{{- end }}
{{- if and (eq $policy "refuse") (not $hasExpect) (ne (include "replica.count" .) "0") }}true{{ end }}
{{- end }}

{{/* Takes the changes to a probe and its default path. Not empty if the probe then asks something else. */}}
{{- define "replica.replacesProbe" }}
{{- $changes := default dict (first .) }}
{{- $path := ($changes.httpGet).path | default (last .) }}
{{- if or $changes.tcpSocket $changes.exec $changes.grpc (ne $path (last .)) }}true{{ end }}
{{- end }}

{{/* The number of pods; empty if an autoscaler decides. */}}
{{- define "replica.count" }}
{{- $count := ternary .Values.replicaCount .Values.replicas (hasKey .Values "replicaCount") }}
{{- if not (kindIs "invalid" $count) }}{{ $count }}{{ end }}
{{- end }}

{{/* A table of `config` as items of `env`. Takes `prefix` and `table`. */}}
{{- define "replica.configVariables" }}
{{- range $key, $value := .table }}
{{- $name := printf "%s__%s" $.prefix (upper $key) }}
{{- if kindIs "map" $value }}
{{- include "replica.configVariables" (dict "prefix" $name "table" $value) }}
{{- else if kindIs "slice" $value }}
- {name: {{ $name }}, value: {{ join "," $value | quote }}}
{{- else if kindIs "string" $value }}
- {name: {{ $name }}, value: {{ quote $value }}}
{{- else if not (kindIs "invalid" $value) }}
{{- /* `quote` alone would write a million as 1e+06. */}}
- {name: {{ $name }}, value: {{ toJson $value | quote }}}
{{- end }}
{{- end }}
{{- end }}
