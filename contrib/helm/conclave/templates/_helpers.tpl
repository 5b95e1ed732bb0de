{{/*
The name of the objects. A release's name may not suit a Service, or leave no room for "-backup" in
the 52 characters of a CronJob's name. A hash then keeps the shortened names apart.
*/}}
{{- define "conclave.name" -}}
{{- $name := .Release.Name }}
{{- if not (contains "conclave" $name) }}
{{- $name = print $name "-conclave" }}
{{- end }}
{{- if not (regexMatch "^[a-z][-a-z0-9]{0,44}$" $name) }}
{{- $name = printf "conclave-%s-%s" (.Release.Name | replace "." "-" | trunc 27) (sha256sum .Release.Name | trunc 8) }}
{{- end }}
{{- .Values.fullnameOverride | default $name }}
{{- end }}

{{/*
Selects the members. The selector of an installed StatefulSet is immutable, and has only this
label. So its value, not a second label, tells the releases of a namespace apart.
*/}}
{{- define "conclave.selector" -}}
app.kubernetes.io/name: {{ include "conclave.name" . | quote }}
{{- end }}

{{/* Selects the pods of jobs, which Services and the disruption budget must not take for members. */}}
{{- define "conclave.jobSelector" -}}
app.kubernetes.io/part-of: {{ include "conclave.name" . | quote }}
app.kubernetes.io/component: job
{{- end }}

{{- define "conclave.relaySelector" -}}
app.kubernetes.io/part-of: {{ include "conclave.name" . | quote }}
app.kubernetes.io/component: relay
{{- end }}

{{/* Takes the context, a suffix for the name, and optionally further labels. */}}
{{- define "conclave.metadata" -}}
{{- $root := first . -}}
name: {{ print (include "conclave.name" $root) (index . 1) | quote }}
namespace: {{ $root.Release.Namespace | quote }}
labels:
  {{- include "conclave.labels" (concat (list $root "conclave.selector") (slice . 2)) | nindent 2 }}
{{- end }}

{{/* Takes the context, the name of a selector, and maps of further labels, of which the last wins. */}}
{{- define "conclave.labels" -}}
{{- $root := first . }}
{{- $labels := set (include (index . 1) $root | fromYaml) "app.kubernetes.io/instance" $root.Release.Name }}
{{- range slice . 2 }}
{{- $labels = mergeOverwrite $labels (. | default dict) }}
{{- end }}
{{- toYaml $labels }}
{{- end }}

{{/* The claim with restore.snapshot may attach to only one node, so the other members join later. */}}
{{- define "conclave.replicas" -}}
{{ ternary (int .Values.replicas) 1 (empty .Values.restore.snapshot) }}
{{- end }}

{{/* Takes the context, a number of members and their domain. Gives NAME=URL,... */}}
{{- define "conclave.memberList" -}}
{{- $root := first . }}
{{- range $ordinal := until (int (index . 1)) }}
{{- $pod := printf "%s-%d" (include "conclave.name" $root) $ordinal }}
{{- if $ordinal }},{{ end }}{{ $pod }}={{ include "conclave.scheme" $root }}://{{ $pod }}.{{ last $ }}:2380
{{- end }}
{{- end }}

{{- define "conclave.domain" -}}
{{ include "conclave.name" . }}-peers.{{ .Release.Namespace }}.svc
{{- end }}

{{/* Empty for the namespace's default account. */}}
{{- define "conclave.serviceAccount" -}}
{{- with .Values.serviceAccount }}
{{- if .name }}{{ .name }}{{ else if .create }}{{ include "conclave.name" $ }}{{ end }}
{{- end }}
{{- end }}

{{- define "conclave.scheme" -}}
{{ ternary "https" "http" .Values.tls.enabled }}
{{- end }}

{{/* Not empty if a client needs a login or a certificate. */}}
{{- define "conclave.protectsClients" -}}
{{- if or .Values.auth.enabled (and .Values.tls.requireClientCertificates (not .Values.tls.allowPlaintext)) }}true{{ end }}
{{- end }}

{{/* The Service's host. A pod's search path adds the cluster domain. */}}
{{- define "conclave.host" -}}
{{ include "conclave.name" . }}.{{ .Release.Namespace }}.svc
{{- end }}

{{- define "conclave.endpoint" -}}
{{ include "conclave.scheme" . }}://{{ include "conclave.host" . }}:2379
{{- end }}

{{/* Converts a size, such as 2Gi or 1.5T, to a whole number of MiB. */}}
{{- define "conclave.mebibytes" -}}
{{- $units := dict "M" 1e6 "G" 1e9 "T" 1e12 "Mi" 1048576 "Gi" 1073741824 "Ti" 1099511627776 }}
{{- divf (mulf (regexFind "[0-9.]+" .) (get $units (regexFind "[MGT]i?" .))) 1048576 | int64 }}
{{- end }}

{{/* Converts an amount of CPU, such as 250m or 1.5, to thousandths. */}}
{{- define "conclave.millicores" -}}
{{- $amount := toString . }}
{{- mulf (trimSuffix "m" $amount) (ternary 1 1000 (hasSuffix "m" $amount)) | int64 }}
{{- end }}

{{/*
Kubernetes rejects a change of the size, so installed volumes keep theirs. Looking up a list gives nothing only
in `helm template`, which must always render the same size, since it cannot tell whether the volumes exist.
*/}}
{{- define "conclave.storageSize" -}}
{{- $size := ternary "20Gi" "30Gi" (empty (lookup "apps/v1" "StatefulSet" .Release.Namespace "")) }}
{{- with lookup "apps/v1" "StatefulSet" .Release.Namespace (include "conclave.name" .) }}
{{- $size = (first .spec.volumeClaimTemplates).spec.resources.requests.storage }}
{{- end }}
{{- .Values.storage.size | default $size }}
{{- end }}

{{/* A message if the volumes cannot hold four checkpoints and the log, as "Sizing" requires. */}}
{{- define "conclave.storageShortage" -}}
{{- $least := add (mul 4 (include "conclave.mebibytes" .Values.quota)) 256 }}
{{- $size := include "conclave.storageSize" . }}
{{- if lt (include "conclave.mebibytes" $size | int64) $least }}
{{- printf "storage.size is %s, but a quota of %s needs at least %dMi." $size .Values.quota $least }}
{{- end }}
{{- end }}

{{/* The formula of "Sizing" in docs/operating/configuration.md, rounded up to 256 MiB. */}}
{{- define "conclave.memory" -}}
{{- $quota := include "conclave.mebibytes" .Values.quota }}
{{- $needed := add (mul 2 $quota) 256 (div (add .Values.connections 3) 4) }}
{{- .Values.resources.memory | default (printf "%dMi" (mul (div (add $needed 255) 256) 256)) }}
{{- end }}

{{- define "conclave.serverSecret" -}}
{{ .Values.tls.serverSecret | default (print (include "conclave.name" .) "-server-tls") }}
{{- end }}

{{- define "conclave.peerSecret" -}}
{{ .Values.tls.peerSecret | default (print (include "conclave.name" .) "-peer-tls") }}
{{- end }}
