{{/* Refuses what values.schema.json cannot express or explain. */}}
{{- define "replica.checkValues" }}
{{- $values := .Values }}
{{- $name := include "replica.fullname" . }}
{{- /* A StatefulSet adds 11 characters to its name for a label, which may have 63. */}}
{{- if not (regexMatch "^[a-z][a-z0-9-]{0,51}$" $name) }}
  {{- fail "The name of the release, or fullnameOverride, cannot name a Service and its pods. Begin it with a letter, and use at most 52 letters, digits and hyphens." }}
{{- end }}
{{- if not $values.image }}
  {{- fail "image is missing. Set it to the image of your application, with a tag." }}
{{- end }}
{{- if kindIs "map" $values.image }}
  {{- if not (or $values.image.tag (regexMatch "[:@][^/]*$" $values.image.repository)) }}
    {{- fail "image.tag is missing. Set it to the version of your application." }}
  {{- end }}
{{- end }}
{{- range $key, $image := dict "image" $values.image "sidecar.image" $values.sidecar.image }}
  {{- if and (kindIs "map" $image) (not (kindIs "string" $image.tag)) (contains "." (toJson $image.tag)) }}
    {{- fail (printf "%s.tag is read as the number %s, which may name another image: 1.10 becomes 1.1. Write the tag in quotes." $key (toJson $image.tag)) }}
  {{- end }}
{{- end }}
{{- if and $values.sidecar.enabled (not $values.sidecar.image) }}
  {{- fail "sidecar.image is missing. Set it to the image of replica-node, with a tag." }}
{{- end }}
{{- if and $values.sidecar.image (not $values.sidecar.enabled) }}
  {{- fail "sidecar.image is set, but the sidecar is off. Set sidecar.enabled=true, or remove the image." }}
{{- end }}
{{- if not (kindIs "bool" $values.persistence.enabled) }}
  {{- fail "persistence.enabled is missing. For a new installation, set it to true: otherwise a stop of all pods signs everybody out, and no upgrade can turn it on. An existing installation that never set it must keep false." }}
{{- end }}
{{- if hasKey (default dict $values.podLabels) "app" }}
  {{- fail "podLabels.app would hide the pods from their Services. Remove it." }}
{{- end }}
{{- if and (hasKey $values "replicaCount") (hasKey $values "replicas") }}
  {{- if not (has (int $values.replicas) (list 3 (int $values.replicaCount))) }}
    {{- fail "replicas and replicaCount differ. Remove one of them." }}
  {{- end }}
{{- end }}
{{- if and (include "replica.needsExpect" .) (not (include "replica.count" .)) }}
  {{- fail "without_majority is \"refuse\", and the chart does not know the number of pods. Set config.cluster.expect to more than half of the most pods, and to no more than the fewest." }}
{{- end }}

{{- $taken := list 7001 }}
{{- if $values.sidecar.enabled }}
  {{- $taken = concat $taken (list 7002 6379) }}
{{- else if $values.monitoring.enabled }}
  {{- if eq (int $values.monitoring.port) 7001 }}
    {{- fail "monitoring.port is 7001, which the node uses. Choose another port." }}
  {{- end }}
  {{- $taken = append $taken (int $values.monitoring.port) }}
{{- end }}
{{- if has (int $values.port) $taken }}
  {{- fail (printf "port is %v, which the node or its metrics use. Choose another port." $values.port) }}
{{- end }}

{{- $node := ternary $values.sidecar $values.AsMap (eq $values.sidecar.enabled true) }}
{{- if not (or (($node.resources).limits).memory (($values.config).limits).memory) }}
  {{- fail "The container of the node has no memory limit, so the node would plan with the memory of the machine. Set limits.memory in its resources, or config.limits.memory." }}
{{- end }}
{{- range $probe := list "startupProbe" "livenessProbe" }}
  {{- if eq (dig $probe "httpGet" "path" "" $node) "/health" }}
    {{- fail (printf "The %s of the node asks /health. That would restart a node that only waits or is cut off, and lose its sessions. Ask /live." $probe) }}
  {{- end }}
{{- end }}
{{- $sleep := ((include "replica.lifecycle" . | fromYaml).preStop).sleep }}
{{- $grace := include "replica.gracePeriod" . | int }}
{{- if and $sleep (ge (int $sleep.seconds) $grace) }}
  {{- fail (printf "The preStop hook sleeps %v s of the %d s for a stop, so the node could not hand its sessions over. Raise terminationGracePeriodSeconds." $sleep.seconds $grace) }}
{{- end }}

{{- range $values.env }}
  {{- if and $values.sidecar.enabled (hasPrefix "REPLICA__" .name) }}
    {{- fail (printf "env has %s, but only the application gets env. Move it to config or sidecar.env." .name) }}
  {{- end }}
{{- end }}
{{- $remedies := dict
  "REPLICA__CLUSTER__SECRET" "Put it into a Secret, and set existingSecret."
  "REPLICA__CLUSTER__RETIRED_SECRETS" "Put it under the key `retired` of the Secret."
  "REPLICA__CLUSTER__SEEDS" "Remove it: the pods find each other through a Service."
  "REPLICA__NODE__ZONE" "Set zoneLabel instead."
  "REPLICA__NODE__LISTEN" "Remove it: the Service and the network policy expect port 7001."
  "REPLICA__NODE__NAME" "Remove it: each pod needs a name of its own."
  "REPLICA__PERSISTENCE__DIR" "Set persistence.enabled instead."
  "REPLICA__PERSISTENCE__ENABLED" "Remove it: the value persistence.enabled sets it." }}
{{- if $values.sidecar.enabled }}
  {{- $_ := set $remedies "REPLICA__RESP__LISTEN" "Remove it: the Redis port is 127.0.0.1:6379." }}
  {{- $_ = set $remedies "REPLICA__APP__HTTP" "Remove it: the probes expect port 7002." }}
{{- end }}
{{- $config := include "replica.configVariables" (dict "prefix" "REPLICA" "table" $values.config) }}
{{- range concat (fromYamlArray $config) (default list $node.env) }}
  {{- if hasKey $remedies .name }}
    {{- $key := trimPrefix "REPLICA__" .name | replace "__" "." | lower }}
    {{- fail (printf "The chart decides %s (%s). %s" $key .name (get $remedies .name)) }}
  {{- end }}
{{- end }}
{{- end }}

{{/* Refuses what would fail in this cluster, or sign its users out. */}}
{{- define "replica.checkCluster" }}
{{- $name := include "replica.fullname" . }}
{{- if and .Values.sidecar.enabled (semverCompare "<1.30-0" .Capabilities.KubeVersion.Version) }}
  {{- fail "The sidecar needs Kubernetes 1.30 or later. Upgrade the cluster." }}
{{- end }}
{{- $otherKind := ternary "Deployment" "StatefulSet" (eq .Values.persistence.enabled true) }}
{{- if lookup "apps/v1" $otherKind .Release.Namespace $name }}
  {{- fail (printf "This change of persistence.enabled would stop all pods of the %s at once, and sign everybody out. Pass the values of the installation again. If you do want the change, uninstall first." $otherKind) }}
{{- end }}
{{- if not .Values.existingSecret }}
  {{- $secret := lookup "v1" "Secret" .Release.Namespace $name }}
  {{- if and $secret (not ($secret.data).secret) }}
    {{- fail (printf "The Secret %s exists, but has no key `secret`. Add that key with its earlier value, or set existingSecret. For a first installation, use the output of `openssl rand -hex 32`." $name) }}
  {{- end }}
  {{- if and .Release.IsUpgrade (not $secret) }}
    {{- fail (printf "The Secret %s is missing, and a new one would sign everybody out. Create it again with its earlier value, or set existingSecret. If this upgrade adds the chart as a dependency, create it with the key `secret` and the output of `openssl rand -hex 32`. If it changes fullnameOverride, take that back." $name) }}
  {{- end }}
{{- end }}
{{- end }}
