{{- if .Values.networkPolicy.enabled }}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  {{- include "conclave.metadata" (list . "") | nindent 2 }}
spec:
  podSelector:
    matchLabels:
      {{- include "conclave.selector" . | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    # With --join, a new member uses the client port.
    - ports: [{port: 2379}, {port: 2380}]
      from:
        - podSelector:
            matchLabels:
              {{- include "conclave.selector" . | nindent 14 }}
    - ports: [{port: 2379}]
      from:
        - podSelector:
            matchLabels:
              {{- include "conclave.jobSelector" . | nindent 14 }}
        {{- if (.Values.relay).enabled }}
        - podSelector:
            matchLabels:
              {{- include "conclave.relaySelector" . | nindent 14 }}
        {{- end }}
        {{- with .Values.networkPolicy.clients }}{{ toYaml . | nindent 8 }}{{ end }}
    {{- /* A rule with an empty `from` would admit everyone. */}}
    {{- with .Values.networkPolicy.metrics }}
    - ports: [{port: 2381}]
      from:
        {{- toYaml . | nindent 8 }}
    {{- end }}
{{- end }}
