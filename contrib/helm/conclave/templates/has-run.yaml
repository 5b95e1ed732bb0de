{{- /*
Notes outside of the volumes that a cluster has run, so that their loss starts no empty one. The members mount the
ConfigMap, so it must not appear before they have founded the cluster. As a hook, it outlives the release.
*/}}
{{- $exists := lookup "v1" "ConfigMap" .Release.Namespace (print (include "conclave.name" .) "-has-run") }}
{{- if not (or $exists .Values.restore.snapshot) }}
{{- /* Otherwise the job that enables authentication has waited for the cluster. */}}
{{- if not .Values.auth.enabled }}
apiVersion: batch/v1
kind: Job
metadata:
  {{- include "conclave.metadata" (list . "-ready") | nindent 2 }}
  annotations:
    helm.sh/hook: post-install,post-upgrade
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  # The command fails until a member is ready. The attempts span ten minutes.
  backoffLimit: 6
  # A Job is immutable, so it must also go away where nothing runs it as a hook.
  ttlSecondsAfterFinished: 600
  template:
    {{- $cluster := include "conclave.clusterAccess" (dict "root" .) }}
    {{- include "conclave.jobPod" (dict "root" . "args" (list "status" "--check") "needs" (list $cluster)) | nindent 4 }}
---
{{- end }}
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "conclave.metadata" (list . "-has-run") | nindent 2 }}
  annotations:
    helm.sh/hook: post-install,post-upgrade
    helm.sh/hook-weight: "1"
    helm.sh/hook-delete-policy: before-hook-creation
data:
  marker: A Conclave cluster has run here. While this ConfigMap exists, no empty one is founded.
{{- end }}
