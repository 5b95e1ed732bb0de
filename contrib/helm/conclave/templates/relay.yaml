{{- if (.Values.relay).enabled }}
{{- $relay := .Values.relay }}
{{- $users := (include "conclave.accounts" . | fromJson).users | default dict }}
{{- $user := get $users ($relay.user | default "") | default dict }}
{{- if and (or .Values.auth.enabled $relay.user) (not $user.secret) }}
{{- fail "with auth.enabled, and only then, relay.user must name one of auth.users that has a secret" }}
{{- end }}
{{- $access := include "conclave.clusterAccess" (dict "root" .) | fromYaml }}
apiVersion: apps/v1
kind: Deployment
metadata:
  {{- include "conclave.metadata" (list . "-relay") | nindent 2 }}
spec:
  replicas: {{ dig "replicas" 2 $relay }}
  selector:
    matchLabels:
      {{- include "conclave.relaySelector" . | nindent 6 }}
  template:
    metadata:
      {{- include "conclave.podMetadata" (list . "conclave.relaySelector" dict) | nindent 6 }}
    spec:
      {{- include "conclave.account" "" | nindent 6 }}
      {{- include "conclave.pod" . | nindent 6 }}
      topologySpreadConstraints:
        - topologyKey: kubernetes.io/hostname
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              {{- include "conclave.relaySelector" . | nindent 14 }}
      containers:
        - name: conclave
          {{- include "conclave.container" . | nindent 10 }}
          args:
            - postgres
            - relay
            # With --wait or Argo CD, the hook that creates its user runs only once this pod is ready.
            - --keep-trying
            - --url-file=/etc/conclave/postgres/{{ $relay.secretKey | default "url" }}
            - --listen-metrics={{ ternary "[::]" "0.0.0.0" .Values.ipv6 }}:2381
            {{- range $relay.extraArgs }}
            - {{ quote . }}
            {{- end }}
          env:
            {{- /* Unlike the jobs, the relay does not log in as root. */}}
            {{- range $access.env }}
            {{- if not (has .name (list "CONCLAVE_USER" "CONCLAVE_PASSWORD")) }}
            - {{ toJson . }}
            {{- end }}
            {{- end }}
            {{- with $user }}
            - name: CONCLAVE_USER
              value: {{ quote $relay.user }}
            - name: CONCLAVE_PASSWORD
              valueFrom:
                secretKeyRef:
                  name: {{ quote .secret }}
                  key: {{ .secretKey | default "password" | quote }}
            {{- end }}
          ports:
            - name: metrics
              containerPort: 2381
          resources:
            requests:
              cpu: 100m
              memory: 256Mi
            limits:
              {{- with $relay.cpuLimit }}
              cpu: {{ . }}
              {{- end }}
              memory: 256Mi
          volumeMounts:
            - name: postgres
              mountPath: /etc/conclave/postgres
            {{- with $access.volumeMounts }}{{ toYaml . | nindent 12 }}{{ end }}
      volumes:
        - name: postgres
          secret:
            secretName: {{ required "relay.enabled needs relay.secret, a Secret with the database's URL" $relay.secret | quote }}
            # 0440
            defaultMode: 288
        {{- with $access.volumes }}{{ toYaml . | nindent 8 }}{{ end }}
{{- end }}
