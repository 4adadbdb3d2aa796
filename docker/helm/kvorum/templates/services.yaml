# For clients: the pods that are ready.
apiVersion: v1
kind: Service
metadata:
  {{- include "kvorum.metadata" (list . "") | nindent 2 }}
spec:
  selector:
    {{- include "kvorum.selector" . | nindent 4 }}
  ports:
    - {name: http, port: 8500, targetPort: http}
    - {name: https, port: 8501, targetPort: https}
---
# For the nodes, for Prometheus and for stale reads: all pods, because none is ready without a quorum.
apiVersion: v1
kind: Service
metadata:
  {{- include "kvorum.metadata" (list . "-peers") | nindent 2 }}
    app.kubernetes.io/component: peers
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    {{- include "kvorum.selector" . | nindent 4 }}
  ports:
    - {name: http, port: 8500, targetPort: http}
    - {name: peers, port: 8300, targetPort: peers}
