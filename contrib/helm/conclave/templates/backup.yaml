{{- $backup := .Values.backup }}
{{- if $backup.enabled }}
{{- $file := printf "/backups/%s.db" (include "conclave.name" .) }}
{{- $args := list "snapshot" "save" $file (printf "--keep=%d" (int $backup.keep)) }}
apiVersion: batch/v1
kind: CronJob
metadata:
  {{- include "conclave.metadata" (list . "-backup") | nindent 2 }}
spec:
  schedule: {{ quote $backup.schedule }}
  timeZone: Etc/UTC
  # During a restore, the first member has the volume, and no backup may replace an older one.
  suspend: {{ not (empty .Values.restore.snapshot) }}
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      backoffLimit: 3
      # Otherwise a pod that hangs, or never starts, would block all later backups.
      activeDeadlineSeconds: {{ mul $backup.timeoutMinutes 60 }}
      template:
        {{- include "conclave.jobPod" (dict "root" . "args" $args "connects" true "backups" true) | nindent 8 }}
{{- end }}
{{- if $backup.claim }}
---
# Never runs by itself. The image has no shell, so `kubectl create job --from` lists the backups.
apiVersion: batch/v1
kind: CronJob
metadata:
  {{- include "conclave.metadata" (list . "-list") | nindent 2 }}
spec:
  schedule: "@yearly"
  suspend: true
  jobTemplate:
    spec:
      backoffLimit: 0
      template:
        {{- include "conclave.jobPod" (dict "root" . "args" (list "snapshot" "list" "/backups") "backups" true) | nindent 8 }}
{{- end }}
