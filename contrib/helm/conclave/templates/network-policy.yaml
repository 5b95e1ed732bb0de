{{- /*
A policy can restrict one port only by opening all others, also where another policy has closed them. So the
default policy is left out while the network is all that protects the client port.
*/}}
{{- $peers := and (dig "peers" true .Values.networkPolicy) (include "conclave.protectsClients" .) }}
{{- if or .Values.networkPolicy.enabled $peers }}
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
    {{- if not .Values.networkPolicy.enabled }}
    # Ranges, for the ports of sidecars. A network that ignores endPort still opens 2379 and 2381.
    - ports: [{port: 1, endPort: 2378}, {port: 2379}, {port: 2381, endPort: 65535}]
    {{- else }}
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
{{- end }}
