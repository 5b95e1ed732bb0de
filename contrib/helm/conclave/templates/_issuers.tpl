{{/* The issuers whose tokens the members accept. */}}

{{/* What the tokens of service accounts must be for. */}}
{{- define "conclave.audience" -}}
{{ (.Values.auth.kubernetes).audience | default (print (include "conclave.name" .) "." .Release.Namespace) }}
{{- end }}

{{/* What a member needs for its issuers, as the lists env, volumeMounts and volumes. */}}
{{- define "conclave.issuerAccess" -}}
{{- $items := list }}
{{- $volumes := list }}
{{- if (.Values.auth.kubernetes).enabled }}
{{- $items = include "conclave.kubernetesIssuer" . | fromYamlArray }}
{{- $volumes = include "conclave.kubernetesVolume" . | fromYamlArray }}
{{- end }}
{{- range $number, $issuer := .Values.auth.issuers }}
{{- range $key := list "name" "audience" "url" "claim" "keys" }}
{{- with get $issuer $key }}{{ $items = append $items (print $key "=" .) }}{{ end }}
{{- end }}
{{- with .caSecret }}
{{- $volume := print "issuer-" $number }}
{{- $items = append $items (printf "ca-file=/etc/conclave/%s/ca.crt" $volume) }}
{{- $volumes = concat $volumes (include "conclave.tlsVolume" (list $volume . (list "ca.crt")) | fromYamlArray) }}
{{- end }}
{{- end }}
{{- with $items }}
env:
  - name: CONCLAVE_AUTH_ISSUERS
    value: {{ join "," . | quote }}
{{- end }}
volumeMounts:
  {{- range $volumes }}
  - {name: {{ .name }}, mountPath: /etc/conclave/{{ .name }}}
  {{- end }}
volumes: {{ toJson $volumes }}
{{- end }}

{{/*
The API server denies discovery to anonymous readers, and may name an address there that pods cannot reach.
But any service account may read its keys. The issuer's URL is the one in the member's own token.
*/}}
{{- define "conclave.kubernetesIssuer" -}}
- name=k8s
- {{ print "audience=" (include "conclave.audience" .) | quote }}
- keys=https://kubernetes.default.svc/openid/v1/jwks
- ca-file=/etc/conclave/issuer-k8s/ca.crt
- bearer-file=/etc/conclave/issuer-k8s/token
{{- end }}

{{/*
If the API server drops the key of the member's own token, the member cannot fetch the keys, and keeps trusting
the dropped one. So that token has the shortest lifetime that Kubernetes allows.
*/}}
{{- define "conclave.kubernetesVolume" -}}
- name: issuer-k8s
  projected:
    sources:
      - serviceAccountToken: {path: token, expirationSeconds: 600}
      - configMap:
          name: kube-root-ca.crt
          items: [{key: ca.crt, path: ca.crt}]
{{- end }}
