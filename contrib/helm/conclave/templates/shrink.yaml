{{- /*
The hook has the new values, with which it may not reach the running members. So an upgrade that is
known not to shrink skips it. A rollback to this revision may start from any size.
*/}}
{{- define "conclave.shrinkHook" -}}
{{- $name := include "conclave.name" . }}
{{- $pods := lookup "apps/v1" "StatefulSet" .Release.Namespace $name | dig "spec" "replicas" 0 }}
{{- $list := lookup "v1" "ConfigMap" .Release.Namespace (print $name "-members") | dig "data" "CONCLAVE_MEMBERS" "" }}
{{- $installed := max $pods (splitList "," $list | compact | len) }}
{{- $mayShrink := or (not $installed) (gt $installed (int64 .Values.replicas)) -}}
helm.sh/hook: {{ if $mayShrink }}pre-upgrade,{{ end }}pre-rollback
helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
{{- end }}

{{- $mostMembers := 7 }}
{{- if and (lt (int .Values.replicas) $mostMembers) (not .Values.restore.snapshot) }}
{{- $name := include "conclave.name" . }}
{{- $args := list "member" "remove" "--if-present" }}
{{- if (.Values.shrink).force }}
{{- $args = append $args "--force" }}
{{- end }}
{{- /* At the start of a change to TLS, the members accept only plaintext. */}}
{{- $client := . }}
{{- if .Values.tls.allowPlaintext }}
{{- $client = dict "Release" .Release "Values" (set (omit .Values "tls") "tls" (dict "enabled" false)) }}
{{- end }}
{{- /* Without a leader, the Service routes to no member. */}}
{{- $endpoints := list }}
{{- range until $mostMembers }}
{{- $endpoints = append $endpoints (printf "%s://%s-%d.%s:2379" (include "conclave.scheme" $client) $name . (include "conclave.domain" $)) }}
{{- if ge . (int $.Values.replicas) }}
{{- $args = append $args (printf "%s-%d" $name .) }}
{{- end }}
{{- end }}
{{- /* Argo CD also runs the hook before it installs anything, such as Secrets or the members' account. */}}
{{- $access := include "conclave.clusterAccess" (dict "root" $client "endpoints" (join "," $endpoints) "optional" true) }}
{{- $account := "" }}
{{- if (.Values.serviceAccount).create }}
{{- $account = print $name "-shrink" }}
apiVersion: v1
kind: ServiceAccount
metadata:
  {{- include "conclave.metadata" (list . "-shrink") | nindent 2 }}
  annotations:
    {{- include "conclave.shrinkHook" . | nindent 4 }}
    helm.sh/hook-weight: "-1"
automountServiceAccountToken: false
---
{{- end }}
# Removes surplus members before Kubernetes stops their pods, which could take the majority with them.
apiVersion: batch/v1
kind: Job
metadata:
  {{- include "conclave.metadata" (list . "-shrink") | nindent 2 }}
  annotations:
    {{- include "conclave.shrinkHook" . | nindent 4 }}
spec:
  backoffLimit: 1
  # It must not remove members after Helm has given up, which is after 5 minutes.
  activeDeadlineSeconds: 280
  # A Job is immutable, so it must also go away where nothing runs it as a hook.
  ttlSecondsAfterFinished: 600
  template:
    {{- include "conclave.jobPod" (dict "root" . "args" $args "needs" (list $access) "account" $account) | nindent 4 }}
{{- end }}
