{{- $backup := .Values.backup }}
{{- $folder := include "conclave.backupFolder" . }}
{{- $storage := include "conclave.backupAccess" (list . $folder) }}
{{- if $backup.enabled }}
{{- $cluster := include "conclave.clusterAccess" (dict "root" .) }}
{{- $file := print (include "conclave.backupSeries" .) ".db" }}
{{- $seconds := mul $backup.timeoutMinutes 60 }}
{{- $args := list "snapshot" "save" $file (printf "--keep=%d" (int $backup.keep)) }}
apiVersion: batch/v1
kind: CronJob
metadata:
  {{- include "conclave.metadata" (list . "-backup") | nindent 2 }}
spec:
  schedule: {{ quote $backup.schedule }}
  timeZone: Etc/UTC
  # A restore needs the claim.
  suspend: {{ not (empty .Values.restore.snapshot) }}
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      backoffLimit: 3
      # Otherwise a pod that never starts would block all later backups. This deadline deletes the
      # running pod, so a pod that hangs reaches its own first, which keeps the log.
      activeDeadlineSeconds: {{ add $seconds 300 }}
      template:
        {{- include "conclave.jobPod" (dict "root" . "args" $args "needs" (list $cluster $storage) "seconds" $seconds) | nindent 8 }}
{{- end }}
{{- if or $backup.url $backup.claim }}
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
        {{- include "conclave.jobPod" (dict "root" . "args" (list "snapshot" "list" $folder) "needs" (list $storage)) | nindent 8 }}
{{- end }}
