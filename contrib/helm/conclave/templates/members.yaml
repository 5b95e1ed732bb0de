# Not in the pods' template, so that scaling restarts no member. A container reads it at each start.
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "conclave.metadata" (list . "-members") | nindent 2 }}
data:
  CONCLAVE_MEMBERS: {{ include "conclave.memberList" (list . (include "conclave.replicas" .) (include "conclave.domain" .)) }}
  {{- with include "conclave.restoreFrom" . }}
  CONCLAVE_RESTORE_FROM: {{ quote . }}
  {{- if $.Values.restore.strict }}
  CONCLAVE_RESTORE_STRICT: "true"
  {{- end }}
  {{- end }}
