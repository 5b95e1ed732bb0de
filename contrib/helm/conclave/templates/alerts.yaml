{{- /* By default, the longest time between two backups, plus two hours. */}}
{{- define "conclave.alertAfterHours" -}}
{{- if .alertAfterHours }}
{{- int .alertAfterHours }}
{{- else if regexMatch `^(@hourly|\S+( +\*){4})$` .schedule }}
{{- 3 }}
{{- else if regexMatch `^(@daily|@midnight|\S+ +\S+( +\*){3})$` .schedule }}
{{- 26 }}
{{- else }}
{{- fail (printf "set backup.alertAfterHours to more than the longest time between two backups of the schedule %q" .schedule) }}
{{- end }}
{{- end }}

{{- define "conclave.backupAlerts" -}}
{{- $cronJob := printf `{namespace="%s",cronjob="%s-backup"}` .Release.Namespace (include "conclave.name" .) }}
{{- $release := print .Release.Namespace "/" (include "conclave.name" .) }}
{{- $hours := include "conclave.alertAfterHours" .Values.backup -}}
name: conclave-backups
rules:
  # Fires too if no backup has ever succeeded, or if kube-state-metrics does not report the CronJob.
  - alert: ConclaveBackupMissing
    expr: >-
      absent(kube_cronjob_created{{ $cronJob }})
      or time() - max by (namespace, cronjob) (kube_cronjob_status_last_successful_time{{ $cronJob }} or kube_cronjob_created{{ $cronJob }}) > {{ $hours }} * 3600
    for: 10m
    annotations:
      summary: "no backup of {{ $release }} is known to have succeeded in {{ $hours }} h"
  - alert: ConclaveBackupSuspended
    expr: max by (namespace, cronjob) (kube_cronjob_spec_suspend{{ $cronJob }}) == 1
    for: 1h
    annotations:
      summary: "the backups of {{ $release }} are suspended, as by restore.snapshot"
{{- end }}

{{- if .Values.alerts.enabled }}
{{- $job := printf `job="%s/%s"` .Release.Namespace (include "conclave.name" .) }}
{{- $groups := (.Files.Get "files/alerts.yaml" | fromYaml).groups }}
{{- if .Values.backup.enabled }}
{{- $groups = append $groups (include "conclave.backupAlerts" . | fromYaml) }}
{{- end }}
{{- $choices := .Values.alerts.rules | default dict }}
{{- $unknown := omit $choices "ConclaveBackupMissing" "ConclaveBackupSuspended" }}
{{- $enabledGroups := list }}
{{- range $group := $groups }}
{{- $enabled := list }}
{{- range $rule := .rules }}
{{- /* Limit each metric to this release, or every release would alert for all the others too. */}}
{{- if $.Values.podMonitor.enabled }}
{{- $expr := regexReplaceAll `\b((?:conclave|etcd|process|grpc)_\w+)\{?` $rule.expr "${0}@" }}
{{- $_ := set $rule "expr" ($expr | replace "{@" (print "{" $job ",") | replace "@" (print "{" $job "}")) }}
{{- end }}
{{- $choice := get $choices $rule.alert | default dict }}
{{- $unknown = omit $unknown $rule.alert }}
{{- with merge (pick $choice "severity") $.Values.alerts.ruleLabels ($rule.labels | default dict) }}
{{- $_ := set $rule "labels" . }}
{{- end }}
{{- if dig "enabled" true $choice }}
{{- $enabled = append $enabled $rule }}
{{- end }}
{{- end }}
{{- if $enabled }}
{{- $enabledGroups = append $enabledGroups (set $group "rules" $enabled) }}
{{- end }}
{{- end }}
{{- range $name, $_ := $unknown }}
{{- fail (printf "alerts.rules.%s names no alert; files/alerts.yaml in the chart lists them" $name) }}
{{- end }}
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  {{- include "conclave.metadata" (list . "" .Values.alerts.labels) | nindent 2 }}
spec:
  groups:
    {{- toYaml $enabledGroups | nindent 4 }}
{{- end }}
