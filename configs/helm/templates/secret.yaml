{{- /*
A hook is no part of the release, so no upgrade, rollback or uninstall touches this Secret. Without a
view of the cluster, each rendering would make another secret, so the chart then renders none.
*/}}
{{- if and .Release.IsInstall (not .Values.existingSecret) (include "replica.seesCluster" .) }}
{{- if not (lookup "v1" "Secret" .Release.Namespace (include "replica.fullname" .)) }}
apiVersion: v1
kind: Secret
metadata:
  name: {{ include "replica.name" . }}
  annotations:
    helm.sh/hook: pre-install
data:
  secret: {{ randBytes 32 | sha256sum | b64enc }}
{{- end }}
{{- end }}
