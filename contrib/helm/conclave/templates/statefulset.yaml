{{- $name := include "conclave.name" . }}
{{- $scheme := include "conclave.scheme" . }}
{{- $any := ternary "[::]" "0.0.0.0" .Values.ipv6 }}
{{- $peerUrl := print $scheme "://$(POD_NAME).$(DOMAIN):2380" }}
{{- $tls := .Values.tls }}
{{- $restore := .Values.restore }}
{{- $backups := include "conclave.backupAccess" (list . (include "conclave.restoreFrom" .)) | fromYaml }}
{{- $snapshot := include "conclave.backupAccess" (list . $restore.snapshot) | fromYaml }}
{{- $issuers := include "conclave.issuerAccess" . | fromYaml }}
{{- $volumes := concat ($backups.volumes | default list) ($snapshot.volumes | default list) $issuers.volumes .Values.extraVolumes | uniq }}

{{- define "conclave.memberEnv" -}}
- name: POD_NAME
  valueFrom:
    fieldRef:
      fieldPath: metadata.name
- name: POD_NAMESPACE
  valueFrom:
    fieldRef:
      fieldPath: metadata.namespace
# The pod's search path adds the cluster domain.
- name: DOMAIN
  value: {{ include "conclave.name" . }}-peers.$(POD_NAMESPACE).svc
# A private subdirectory: the volume's root belongs to root, and may hold lost+found.
- name: CONCLAVE_DATA_DIR
  value: /var/lib/conclave/default
{{- end }}

{{- define "conclave.memberResources" -}}
requests:
  cpu: {{ .Values.resources.cpu }}
  memory: {{ include "conclave.memory" . }}
limits:
  {{- with .Values.resources.cpuLimit }}
  cpu: {{ . }}
  {{- end }}
  memory: {{ include "conclave.memory" . }}
{{- end -}}

apiVersion: apps/v1
kind: StatefulSet
metadata:
  {{- include "conclave.metadata" (list . "") | nindent 2 }}
spec:
  # It must match the list in CONCLAVE_MEMBERS.
  replicas: {{ include "conclave.replicas" . }}
  serviceName: {{ $name }}-peers
  # The default waits for the first pod to be ready, which it cannot be alone.
  podManagementPolicy: Parallel
  # Asks for a pause between restarts, since cluster DNS can serve a pod's old address for 30 s.
  # With Parallel, some versions of Kubernetes ignore it, and wait only until the pod is ready.
  minReadySeconds: 30
  selector:
    matchLabels:
      {{- include "conclave.selector" . | nindent 6 }}
  template:
    metadata:
      {{- include "conclave.podMetadata" (list . "conclave.selector" dict) | nindent 6 }}
    spec:
      {{- include "conclave.account" (include "conclave.serviceAccount" .) | nindent 6 }}
      {{- include "conclave.pod" . | nindent 6 }}
      # Covers the preStop delay and the shutdown, which takes up to about 6 s.
      terminationGracePeriodSeconds: 30
      {{- if ne .Values.spread.nodes "none" }}
      # Members that share a node fail together.
      affinity:
        podAntiAffinity:
          {{- if eq .Values.spread.nodes "required" }}
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels:
                  {{- include "conclave.selector" . | nindent 18 }}
          {{- else }}
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels:
                    {{- include "conclave.selector" . | nindent 20 }}
          {{- end }}
      {{- end }}
      {{- if ne .Values.spread.zones "none" }}
      topologySpreadConstraints:
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          {{- if eq .Values.spread.zones "required" }}
          whenUnsatisfiable: DoNotSchedule
          # With fewer zones, one of them would have a majority of the members.
          minDomains: 3
          {{- else }}
          whenUnsatisfiable: ScheduleAnyway
          {{- end }}
          labelSelector:
            matchLabels:
              {{- include "conclave.selector" . | nindent 14 }}
      {{- end }}
      {{- if $restore.snapshot }}
      initContainers:
        # Changes nothing if the member's volume has data.
        - name: restore
          {{- include "conclave.container" . | nindent 10 }}
          args:
            - snapshot
            - restore
            - {{ print "/backups/" $restore.snapshot | quote }}
            - --name=$(POD_NAME)
            # Fails in any other pod, which would otherwise become a cluster of its own.
            - --initial-cluster={{ include "conclave.memberList" (list . 1 "$(DOMAIN)") }}
            # Init containers run again whenever the pod does.
            - --if-empty
            {{- if $restore.largeRevisions }}
            - --large-revisions
            {{- end }}
            {{- if $restore.keepFounding }}
            - --keep-founding
            {{- end }}
          env:
            {{- include "conclave.memberEnv" . | nindent 12 }}
          resources:
            {{- include "conclave.memberResources" . | nindent 12 }}
          volumeMounts:
            - name: data
              mountPath: /var/lib/conclave
            - name: backups
              mountPath: /backups
              readOnly: true
      {{- end }}
      containers:
        - name: conclave
          {{- include "conclave.container" . | nindent 10 }}
          args:
            - serve
            - --name=$(POD_NAME)
            - --listen-client-urls={{ $scheme }}://{{ $any }}:2379{{ if $tls.allowPlaintext }},http://{{ $any }}:2379{{ end }}
            - --listen-peer-urls={{ $scheme }}://{{ $any }}:2380
            # The probes use this port, so that they keep working if clients need certificates.
            - --listen-metrics-urls=http://{{ $any }}:2381
            - --advertise-client-urls={{ $scheme }}://$(POD_NAME).$(DOMAIN):2379
            - --initial-advertise-peer-urls={{ $peerUrl }}
            {{- /* At the default, a quota in the ConfigMap of a cluster from the manifest still applies. */}}
            {{- if ne (include "conclave.mebibytes" .Values.quota) "2048" }}
            - --quota-backend-bytes={{ mul (include "conclave.mebibytes" .Values.quota) 1048576 }}
            {{- end }}
            {{- if $tls.enabled }}
            - --cert-file=/etc/conclave/server/tls.crt
            - --key-file=/etc/conclave/server/tls.key
            {{- if $tls.requireClientCertificates }}
            - --trusted-ca-file=/etc/conclave/server/ca.crt
            {{- end }}
            - --peer-tls={{ ternary "both" "only" $tls.allowPlaintext }}
            - --peer-cert-file=/etc/conclave/peer/tls.crt
            - --peer-key-file=/etc/conclave/peer/tls.key
            - --peer-trusted-ca-file=/etc/conclave/peer/ca.crt
            # DNS lags behind a pod's new address, so check the certificate's names instead. That
            # also rejects any other certificate of the same CA.
            - --peer-skip-client-san-verification
            - --peer-cert-allowed-hostname=$(POD_NAME).$(DOMAIN)
            {{- end }}
            {{- range $flag, $value := .Values.settings }}
            {{- if not (kindIs "invalid" $value) }}
            {{- /* A number from a file is a float, which would be printed as 1e+06. */}}
            - {{ printf "--%s=%v" $flag (ternary (int64 $value) $value (kindIs "float64" $value)) | quote }}
            {{- end }}
            {{- end }}
          env:
            {{- include "conclave.memberEnv" . | nindent 12 }}
            {{- with .Values.trustedNetwork }}
            # Every pod that can reach these ports has full access.
            - name: CONCLAVE_TRUSTED_NETWORK
              value: {{ . }}
            {{- end }}
            # Growing again starts pods with the volumes of removed members.
            - name: CONCLAVE_REJOIN
              value: "true"
            # Once this file exists, no empty cluster starts.
            - name: CONCLAVE_HAS_RUN_FILE
              value: /etc/conclave/has-run/marker
            {{- if $tls.enabled }}
            - name: CONCLAVE_ENDPOINTS
              value: https://$(POD_NAME).$(DOMAIN):2379
            {{- else if .Values.ipv6 }}
            - name: CONCLAVE_ENDPOINTS
              value: "[::1]:2379"
            {{- end }}
            {{- with include "conclave.credentials" . }}{{ trim . | nindent 12 }}{{ end }}
            {{- if .Values.auth.enabled }}
            - name: CONCLAVE_CREATE_ROOT
              value: "true"
            {{- end }}
            {{- with $issuers.env }}{{ toYaml . | nindent 12 }}{{ end }}
            {{- with $backups.env }}{{ toYaml . | nindent 12 }}{{ end }}
            {{- with .Values.extraEnv }}{{ toYaml . | nindent 12 }}{{ end }}
          envFrom:
            # CONCLAVE_JOIN, and any settings of your own.
            - configMapRef:
                name: {{ quote $name }}
                optional: true
            - configMapRef: {name: {{ $name }}-members}
            {{- with $backups.envFrom }}{{ toYaml . | nindent 12 }}{{ end }}
          ports:
            - name: client
              containerPort: 2379
            - name: peer
              containerPort: 2380
            - name: metrics
              containerPort: 2381
          # The ports open once the log has been read. Allow 10 minutes.
          startupProbe:
            httpGet:
              path: /livez
              port: metrics
            periodSeconds: 2
            timeoutSeconds: 2
            failureThreshold: 300
          # Independent of the majority, which a restart cannot restore.
          livenessProbe:
            httpGet:
              path: /livez
              port: metrics
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          # Requires a majority. The threshold outlasts an election.
          readinessProbe:
            httpGet:
              path: /readyz
              port: metrics
            periodSeconds: 2
            timeoutSeconds: 2
            failureThreshold: 3
          lifecycle:
            # Keep serving until the Service has stopped routing new connections here.
            preStop:
              sleep:
                seconds: 5
          # Memory must follow the quota; see "Sizing" in the manual. A CPU limit can delay heartbeats.
          resources:
            {{- include "conclave.memberResources" . | nindent 12 }}
          volumeMounts:
            - name: data
              mountPath: /var/lib/conclave
            - name: has-run
              mountPath: /etc/conclave/has-run
              readOnly: true
            {{- if $tls.enabled }}
            # Without subPath, so that renewed certificates reach the running member.
            - name: server-tls
              mountPath: /etc/conclave/server
            - name: peer-tls
              mountPath: /etc/conclave/peer
            {{- end }}
            {{- range concat ($backups.volumeMounts | default list) ($issuers.volumeMounts | default list) }}
            - {{ set . "readOnly" true | toJson }}
            {{- end }}
            {{- with .Values.extraVolumeMounts }}{{ toYaml . | nindent 12 }}{{ end }}
      volumes:
        - name: has-run
          configMap:
            name: {{ $name }}-has-run
            optional: true
        {{- if $tls.enabled }}
        {{- $keys := list "ca.crt" "tls.crt" "tls.key" }}
        {{- include "conclave.tlsVolume" (list "server-tls" (include "conclave.serverSecret" .) $keys) | nindent 8 }}
        {{- include "conclave.tlsVolume" (list "peer-tls" (include "conclave.peerSecret" .) $keys) | nindent 8 }}
        {{- end }}
        {{- with $volumes }}{{ toYaml . | nindent 8 }}{{ end }}
  {{- /* Immutable: a label or any other new field here would make every upgrade fail. */}}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.storage.className }}
        storageClassName: {{ quote . }}
        {{- else }}
        # Set storageClassName if the default class is not backed by SSDs.
        {{- end }}
        resources:
          requests:
            storage: {{ include "conclave.storageSize" . }}
