# For clients: routes to the members that are ready.
apiVersion: v1
kind: Service
metadata:
  {{- include "conclave.metadata" (list . "") | nindent 2 }}
spec:
  selector:
    {{- include "conclave.selector" . | nindent 4 }}
  ports:
    - name: client
      port: 2379
      targetPort: client
---
# Gives each member a DNS name that outlives its pod's IP address.
apiVersion: v1
kind: Service
metadata:
  {{- include "conclave.metadata" (list . "-peers") | nindent 2 }}
spec:
  clusterIP: None
  # No member is ready until it has found the others.
  publishNotReadyAddresses: true
  selector:
    {{- include "conclave.selector" . | nindent 4 }}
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
