# Not in the pods' template, so that scaling restarts no member. A container reads it at each start.
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "conclave.metadata" (list . "-members") | nindent 2 }}
data:
  CONCLAVE_MEMBERS: {{ include "conclave.memberList" (list . (include "conclave.replicas" .) (include "conclave.domain" .)) }}
  {{- with include "conclave.restoreFrom" . }}
  CONCLAVE_RESTORE_FROM: {{ quote . }}
  {{- end }}
  {{- $strict := dig "strict" true .Values.restore }}
  {{- /* An image of 0.1.7 has the opposite default, and takes `true` only with a location. */}}
  {{- if or (include "conclave.restoreFrom" .) (not $strict) }}
  CONCLAVE_RESTORE_STRICT: {{ quote $strict }}
  {{- end }}
  {{- if .Values.restore.foreign }}
  CONCLAVE_RESTORE_FOREIGN: "true"
  {{- end }}
  {{- if .Values.restore.keepFounding }}
  CONCLAVE_KEEP_FOUNDING: "true"
  {{- end }}
  {{- with .Values.bootstrap.foundEmpty }}
  CONCLAVE_FOUND_EMPTY: {{ quote . }}
  {{- end }}
