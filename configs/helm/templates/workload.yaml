{{- include "replica.checkValues" . }}
{{- if include "replica.seesCluster" . }}
{{- include "replica.checkCluster" . }}
{{- end }}
{{- $name := include "replica.name" . }}
{{- $hasVolume := eq .Values.persistence.enabled true -}}
apiVersion: apps/v1
kind: {{ ternary "StatefulSet" "Deployment" $hasVolume }}
metadata:
  name: {{ $name }}
spec:
  {{- with include "replica.count" . }}
  replicas: {{ . }}
  {{- end }}
  # A rollout goes on only when a new pod has stayed ready for this long. So a version that crashes
  # soon after its start stalls the rollout.
  minReadySeconds: {{ include "replica.minReadySeconds" . }}
  {{- if $hasVolume }}
  serviceName: {{ include "replica.fullname" . }}-nodes
  # By default, the second pod starts when the first is ready, which may wait for the second.
  podManagementPolicy: Parallel
  {{- else }}
  strategy:
    # An old pod stops only when its replacement is ready.
    rollingUpdate: {maxSurge: 1, maxUnavailable: 0}
  {{- end }}
  selector:
    matchLabels: {app: {{ $name }}}
  template:
    metadata:
      labels:
        app: {{ $name }}
        {{- with .Values.podLabels }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
      {{- with .Values.podAnnotations }}
      annotations: {{- toYaml . | nindent 8 }}
      {{- end }}
    spec:
      # Covers the drain, open requests and the handover of many sessions.
      terminationGracePeriodSeconds: {{ include "replica.gracePeriod" . }}
      automountServiceAccountToken: {{ eq .Values.automountServiceAccountToken true }}
      {{- range $key := list "imagePullSecrets" "serviceAccountName" "nodeSelector" "tolerations" "affinity" "volumes" }}
      {{- if get $.Values $key }}
      {{- pick $.Values $key | toYaml | nindent 6 }}
      {{- end }}
      {{- end }}
      {{- if $hasVolume }}
      # Without OnRootMismatch, each start opens the files to the group.
      {{- end }}
      securityContext: {{- include "replica.podSecurityContext" . | nindent 8 }}
      topologySpreadConstraints:
        {{- range list "kubernetes.io/hostname" .Values.zoneLabel | compact | uniq }}
        - topologyKey: {{ . }}
          maxSkew: 1
          {{- if eq . "kubernetes.io/hostname" }}
          # Most pods on one machine would stop the site with it. Fewer machines than pods share them.
          whenUnsatisfiable: DoNotSchedule
          # A machine that is lost, cordoned or reserved must not hold the pods of the others back.
          nodeTaintsPolicy: Honor
          {{- else }}
          whenUnsatisfiable: ScheduleAnyway
          {{- end }}
          labelSelector:
            matchLabels: {app: {{ $name }}}
          {{- if not $hasVolume }}
          # The pods that a rollout is about to stop do not count.
          matchLabelKeys: [pod-template-hash]
          {{- end }}
        {{- end }}
      {{- if or .Values.initContainers .Values.sidecar.enabled }}
      initContainers:
      {{- end }}
      {{- with .Values.initContainers }}
        {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- if .Values.sidecar.enabled }}
        {{- include "replica.sidecar" . | nindent 8 }}
      containers: {{- include "replica.applicationBesideSidecar" . | nindent 8 }}
      {{- else }}
      containers: {{- include "replica.embeddingApplication" . | nindent 8 }}
      {{- end }}
  {{- if $hasVolume }}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.persistence.storageClass }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          # More than three times the memory for sessions.
          requests: {storage: {{ .Values.persistence.size }}}
  {{- end }}
