{{- define "replica.embeddingApplication" -}}
- name: {{ include "replica.name" . }}
  # Built with configs/docker/Dockerfile.
  {{- include "replica.image" (dict "image" .Values.image) | nindent 2 }}
  {{- with .Values.command }}
  command: {{ toJson . }}
  {{- end }}
  {{- if hasKey .Values "args" }}
  args: {{ toJson .Values.args }}
  {{- else if not .Values.command }}
  # [::] is IPv4 and IPv6. On a kernel without IPv6, write 0.0.0.0.
  args: ["{{ .Values.bindAddress }}:{{ .Values.port }}"]
  {{- end }}
  ports:
    - {name: http, containerPort: {{ .Values.port }}}
    - {name: quic, containerPort: 7001, protocol: UDP}
    {{- if .Values.monitoring.enabled }}
    - {name: metrics, containerPort: {{ .Values.monitoring.port }}}
    {{- end }}
  env:
    {{- include "replica.nodeVariables" . | nindent 4 }}
    {{- if .Values.monitoring.enabled }}
    - {name: METRICS, value: "{{ .Values.bindAddress }}:{{ .Values.monitoring.port }}"}
    {{- end }}
    {{- with .Values.env }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
  {{- with .Values.envFrom }}
  envFrom: {{- toYaml . | nindent 4 }}
  {{- end }}
  {{- include "replica.nodeMounts" (dict "values" .Values "hasVolume" .Values.persistence.enabled) }}
  {{- include "replica.nodeProbes" (dict "values" .Values "port" "http" "times" (include "replica.readinessTimes" . | fromYaml)) | nindent 2 }}
  {{- with include "replica.lifecycle" . | fromYaml }}
  lifecycle: {{- toYaml . | nindent 4 }}
  {{- end }}
  # Sessions may take half of the memory.
  resources: {{- include "replica.resources" .Values.resources | nindent 4 }}
  {{- include "replica.securityContext" (list (dict "readOnlyRootFilesystem" true) .Values.securityContext) | nindent 2 }}
{{- end }}

{{- define "replica.sidecar" -}}
- name: sessions
  # Built with configs/node.Dockerfile.
  {{- include "replica.image" (dict "image" .Values.sidecar.image "tag" .Chart.AppVersion) | nindent 2 }}
  args: ["run"]
  # A sidecar: the application starts after its startup probe has passed, and stops before it.
  restartPolicy: Always
  ports:
    - {name: quic, containerPort: 7001, protocol: UDP}
    # Not 7001 again: kubectl and kustomize tell ports apart by their number alone.
    - {name: health, containerPort: 7002}
  env:
    {{- include "replica.nodeVariables" . | nindent 4 }}
    - {name: REPLICA__RESP__LISTEN, value: "127.0.0.1:6379"}
    # [::] is IPv4 and IPv6. On a kernel without IPv6, write 0.0.0.0.
    - {name: REPLICA__APP__HTTP, value: "{{ .Values.bindAddress }}:7002"}
    {{- with .Values.sidecar.env }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
  {{- include "replica.nodeMounts" (dict "values" .Values.sidecar "hasVolume" .Values.persistence.enabled) }}
  {{- include "replica.nodeProbes" (dict "values" .Values.sidecar "port" "health" "times" (dict "periodSeconds" 2)) | nindent 2 }}
  # Sessions may take half of the memory.
  resources: {{- include "replica.resources" .Values.sidecar.resources | nindent 4 }}
  {{- $user := pick (default dict .Values.podSecurityContext) "runAsUser" }}
  {{- include "replica.securityContext" (list (dict "runAsUser" 65532 "readOnlyRootFilesystem" true) $user .Values.sidecar.securityContext) | nindent 2 }}
{{- end }}

{{- define "replica.applicationBesideSidecar" -}}
# Your application. Its session store is at 127.0.0.1:6379. It must exit on SIGTERM, or the
# node gets no time to hand over.
- name: {{ eq (include "replica.fullname" .) "sessions" | ternary "application" (include "replica.name" .) }}
  # For runAsNonRoot, its USER must be a number other than 0.
  {{- include "replica.image" (dict "image" .Values.image) | nindent 2 }}
  {{- range $key := list "command" "args" "env" "envFrom" "volumeMounts" }}
  {{- if get $.Values $key }}
  {{- pick $.Values $key | toYaml | nindent 2 }}
  {{- end }}
  {{- end }}
  {{- with .Values.resources }}
  resources: {{- include "replica.resources" . | nindent 4 }}
  {{- end }}
  ports:
    - {name: http, containerPort: {{ .Values.port }}}
  {{- $listens := dict "tcpSocket" (dict "port" "http") }}
  {{- range $key := list "startupProbe" "livenessProbe" }}
  {{- with get $.Values $key }}
  {{ $key }}: {{- include "replica.probe" (list $listens .) | nindent 4 }}
  {{- end }}
  {{- end }}
  readinessProbe: {{- include "replica.probe" (list (merge (include "replica.readinessTimes" . | fromYaml) $listens) .Values.readinessProbe) | nindent 4 }}
  # Requests still arrive until every proxy knows that this pod stops.
  lifecycle: {{- include "replica.lifecycle" . | nindent 4 }}
  {{- include "replica.securityContext" (list .Values.securityContext) | nindent 2 }}
{{- end }}

{{- define "replica.nodeVariables" -}}
- name: REPLICA__CLUSTER__SECRET
  valueFrom:
    secretKeyRef: {name: {{ include "replica.secretName" . }}, key: secret}
- name: REPLICA__CLUSTER__RETIRED_SECRETS
  valueFrom:
    secretKeyRef: {name: {{ include "replica.secretName" . }}, key: retired, optional: true}
- {name: REPLICA__CLUSTER__SEEDS, value: {{ include "replica.fullname" . }}-nodes}
{{- if include "replica.needsExpect" . }}
# cluster.without_majority = "refuse" requires the number of pods.
- {name: REPLICA__CLUSTER__EXPECT, value: {{ include "replica.count" . | quote }}}
{{- end }}
# In primary-backup, the copies of a session are then not all lost with one machine.
- name: REPLICA__NODE__ZONE
  valueFrom:
    {{- with include "replica.podZoneLabel" . }}
    fieldRef: {fieldPath: "metadata.labels['{{ . }}']"}
    {{- else }}
    fieldRef: {fieldPath: spec.nodeName}
    {{- end }}
{{- if .Values.persistence.enabled }}
- {name: REPLICA__PERSISTENCE__DIR, value: /data/sessions}
{{- else }}
# A stop of all pods signs everybody out.
- {name: REPLICA__PERSISTENCE__ENABLED, value: "false"}
{{- end }}
{{- include "replica.configVariables" (dict "prefix" "REPLICA" "table" .Values.config) }}
{{- end }}

{{/* Takes the name of the `port`, the `values` of the container, and the `times` of its readiness probe. */}}
{{- define "replica.nodeProbes" -}}
{{- $live := dict "path" "/live" "port" .port }}
{{- $startup := dict "httpGet" $live "periodSeconds" 1 "failureThreshold" 600 }}
{{- $readiness := merge (dict "httpGet" (dict "path" "/health" "port" .port)) .times }}
{{- $liveness := dict "httpGet" $live "timeoutSeconds" 5 "failureThreshold" 6 }}
{{- $startup = include "replica.probe" (list $startup .values.startupProbe) | fromYaml }}
{{- $hasOwnReadiness := include "replica.replacesProbe" (list .values.readinessProbe "/health") }}
{{- $hasOwnStartup := include "replica.replacesProbe" (list .values.startupProbe "/live") }}
{{- if and $hasOwnReadiness (not $hasOwnStartup) }}
{{- $startup = mergeOverwrite $startup (dict "httpGet" (dict "path" "/health") "failureThreshold" 86400) -}}
# The readiness probe does not ask /health, so this probe holds a rollout back. A node may wait a day.
{{- else -}}
# Ten minutes to open the port. A program may first wait cluster.return_within for other nodes.
{{- end }}
startupProbe: {{- toYaml $startup | nindent 2 }}
readinessProbe: {{- include "replica.probe" (list $readiness .values.readinessProbe) | nindent 2 }}
# Never /health: a restart would lose the sessions of a node that is only cut off.
livenessProbe: {{- include "replica.probe" (list $liveness .values.livenessProbe) | nindent 2 }}
{{- end }}

{{/* Takes `values`, those of the container, and `hasVolume`. */}}
{{- define "replica.nodeMounts" -}}
{{- if or .hasVolume .values.volumeMounts }}
  volumeMounts:
    {{- if .hasVolume }}
    - {name: data, mountPath: /data}
    {{- end }}
    {{- with .values.volumeMounts }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
{{- end }}
{{- end }}
