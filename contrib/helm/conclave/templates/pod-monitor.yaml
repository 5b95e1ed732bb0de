{{- if .Values.podMonitor.enabled }}
{{- $selectors := dict "" "conclave.selector" }}
{{- if (.Values.relay).enabled }}
{{- $_ := set $selectors "-relay" "conclave.relaySelector" }}
{{- end }}
{{- range $suffix, $selector := $selectors }}
---
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  {{- include "conclave.metadata" (list $ $suffix $.Values.podMonitor.labels) | nindent 2 }}
spec:
  selector:
    matchLabels:
      {{- include $selector $ | nindent 6 }}
  podMetricsEndpoints:
    - port: metrics
      interval: {{ $.Values.podMonitor.interval }}
      relabelings:
        # The alerts select this release's pods by it.
        - action: replace
          targetLabel: job
          replacement: {{ $.Release.Namespace }}/{{ include "conclave.name" $ }}
        # Unlike its address, a pod's name outlives a restart.
        - action: replace
          sourceLabels: [__meta_kubernetes_pod_name]
          targetLabel: instance
{{- end }}
{{- end }}
