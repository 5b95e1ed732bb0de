{{- /* If the hook failed during a restore, Helm would not know that it had added the init container. */}}
{{- if and .Values.auth.enabled (not .Values.restore.snapshot) }}
# Enables authentication as soon as the cluster has a majority. Later runs check the password.
apiVersion: batch/v1
kind: Job
metadata:
  {{- include "conclave.metadata" (list . "-auth") | nindent 2 }}
  annotations:
    helm.sh/hook: post-install,post-upgrade
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  backoffLimit: 3
  # The command waits for a majority forever. Helm gives up after 5 minutes, while the pod and its log still exist.
  activeDeadlineSeconds: 600
  # A Job is immutable, so it must also go away where nothing runs it as a hook.
  ttlSecondsAfterFinished: 600
  template:
    {{- include "conclave.jobPod" (dict "root" . "args" (list "auth" "enable" "--create-root") "connects" true) | nindent 4 }}
{{- end }}
