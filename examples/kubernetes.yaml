# Three replicas of the Flask shop, in kvorum's namespace. See docker/helm/kvorum/README.md.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: shop
spec:
  replicas: 3
  selector:
    matchLabels: {app: shop}
  template:
    metadata:
      labels: {app: shop}
    spec:
      serviceAccountName: shop
      automountServiceAccountToken: false
      securityContext:
        runAsNonRoot: true
        seccompProfile: {type: RuntimeDefault}
      containers:
        - name: shop
          image: kvorum:5.0.0 # includes the client, Flask, and Gunicorn
          workingDir: /examples
          command: [gunicorn, --no-control-socket, -c, "python:kvorum.gunicorn", "--bind=0.0.0.0:8000", "flask_shop:app"]
          env:
            - name: KVORUM_HTTP_ADDR
              value: kvorum:8500
            - name: KVORUM_LOGIN
              value: pods:/var/run/kvorum/jwt
            - name: KVORUM_COPY_DIR # the disk cache lets a container restart while kvorum is down
              value: /tmp/settings
          ports:
            - {name: http, containerPort: 8000}
          readinessProbe:
            httpGet: {path: /, port: http}
            periodSeconds: 2
          resources:
            requests: {cpu: 10m, memory: 64Mi}
            limits: {memory: 256Mi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: code, mountPath: /examples}
            - {name: tmp, mountPath: /tmp}
            - {name: login, mountPath: /var/run/kvorum}
      volumes:
        - {name: code, configMap: {name: shop-code}}
        - {name: tmp, emptyDir: {}}
        - name: login
          projected:
            sources:
              - serviceAccountToken: {path: jwt, audience: kvorum, expirationSeconds: 600}
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: shop
---
apiVersion: v1
kind: Service
metadata:
  name: shop
spec:
  selector: {app: shop}
  ports:
    - {name: http, port: 8000, targetPort: http}
