# A three-member cluster for Kubernetes 1.30 or later. Set `image` in a copy of this file, then follow
# docs/operating/kubernetes.md#without-helm. For TLS, users and backups, use the Helm chart.
# Every pod that can reach the members has full access.
# Generated from contrib/helm/conclave by `.ci/kubernetes generate`.
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: conclave
  labels:
    app.kubernetes.io/name: conclave
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      app.kubernetes.io/name: conclave
---
# For clients: routes to the members that are ready.
apiVersion: v1
kind: Service
metadata:
  name: conclave
  labels:
    app.kubernetes.io/name: conclave
spec:
  selector:
    app.kubernetes.io/name: conclave
  ports:
    - name: client
      port: 2379
      targetPort: client
---
# Gives each member a DNS name that outlives its pod's IP address.
apiVersion: v1
kind: Service
metadata:
  name: conclave-peers
  labels:
    app.kubernetes.io/name: conclave
spec:
  clusterIP: None
  # No member is ready until it has found the others.
  publishNotReadyAddresses: true
  selector:
    app.kubernetes.io/name: conclave
  ports:
    - name: client
      port: 2379
      targetPort: client
    - name: peer
      port: 2380
      targetPort: peer
    - name: metrics
      port: 2381
      targetPort: metrics
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: conclave
  labels:
    app.kubernetes.io/name: conclave
spec:
  # It must match the list in CONCLAVE_MEMBERS.
  replicas: 3
  serviceName: conclave-peers
  # The default waits for the first pod to be ready, which it cannot be alone.
  podManagementPolicy: Parallel
  # Asks for a pause between restarts, since cluster DNS can serve a pod's old address for 30 s.
  # With Parallel, some versions of Kubernetes ignore it, and wait only until the pod is ready.
  minReadySeconds: 30
  selector:
    matchLabels:
      app.kubernetes.io/name: conclave
  template:
    metadata:
      labels:
        app.kubernetes.io/name: conclave
    spec:
      automountServiceAccountToken: false
      # Service links, such as CONCLAVE_PORT, share their prefix with the server's settings.
      enableServiceLinks: false
      securityContext:
        fsGroup: 65532
        fsGroupChangePolicy: OnRootMismatch
        runAsGroup: 65532
        runAsNonRoot: true
        runAsUser: 65532
        seccompProfile:
          type: RuntimeDefault
      # Covers the preStop delay and the shutdown, which takes up to about 6 s.
      terminationGracePeriodSeconds: 30
      # Members that share a node fail together.
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels:
                  app.kubernetes.io/name: conclave
      topologySpreadConstraints:
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              app.kubernetes.io/name: conclave
      containers:
        - name: conclave
          image: conclave
          imagePullPolicy: IfNotPresent
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
          terminationMessagePolicy: FallbackToLogsOnError
          args:
            - serve
            - --name=$(POD_NAME)
            - --listen-client-urls=http://0.0.0.0:2379
            - --listen-peer-urls=http://0.0.0.0:2380
            # The probes use this port, so that they keep working if clients need certificates.
            - --listen-metrics-urls=http://0.0.0.0:2381
            - --advertise-client-urls=http://$(POD_NAME).$(DOMAIN):2379
            - --initial-advertise-peer-urls=http://$(POD_NAME).$(DOMAIN):2380
          env:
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
              value: conclave-peers.$(POD_NAMESPACE).svc
            # A private subdirectory: the volume's root belongs to root, and may hold lost+found.
            - name: CONCLAVE_DATA_DIR
              value: /var/lib/conclave/default
            # Every pod that can reach these ports has full access.
            - name: CONCLAVE_TRUSTED_NETWORK
              value: all
            # Growing again starts pods with the volumes of removed members.
            - name: CONCLAVE_REJOIN
              value: "true"
            # Once this file exists, no empty cluster starts.
            - name: CONCLAVE_HAS_RUN_FILE
              value: /etc/conclave/has-run/marker
            - name: CONCLAVE_MEMBERS
              value: conclave-0=http://conclave-0.$(DOMAIN):2380,conclave-1=http://conclave-1.$(DOMAIN):2380,conclave-2=http://conclave-2.$(DOMAIN):2380
          envFrom:
            # CONCLAVE_JOIN, and any settings of your own.
            - configMapRef:
                name: conclave
                optional: true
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
            requests:
              cpu: 250m
              memory: 4608Mi
            limits:
              memory: 4608Mi
          volumeMounts:
            - name: data
              mountPath: /var/lib/conclave
            - name: has-run
              mountPath: /etc/conclave/has-run
              readOnly: true
      volumes:
        - name: has-run
          configMap:
            name: conclave-has-run
            optional: true
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        # Set storageClassName if the default class is not backed by SSDs.
        resources:
          requests:
            storage: 20Gi
