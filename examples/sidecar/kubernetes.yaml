# Three pods of nginx with a native sidecar (Kubernetes 1.29 or later). docs/reference/sidecar-recipes.md explains them.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: nginx
spec:
  replicas: 3
  selector:
    matchLabels: {app: nginx}
  template:
    metadata:
      labels: {app: nginx}
    spec:
      serviceAccountName: nginx
      automountServiceAccountToken: false
      shareProcessNamespace: true # the sidecar sends signals to nginx
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        seccompProfile: {type: RuntimeDefault}
      initContainers:
        - name: sidecar
          image: kvorum:1.3.0
          restartPolicy: Always
          args:
            - sidecar
            - --http-addr=kvorum:8500
            - --prefix=edge/nginx/
            - --dir=/run/nginx
            - --reload=kill -HUP $(cat /run/nginx/nginx.pid)
            # Kubernetes starts nginx again. The loop keeps the old process from passing the check.
            - --restart=pid=$(cat /run/nginx/nginx.pid); kill -QUIT $pid; while kill -0 $pid; do sleep 0.1; done
            - --start-period=60 # Kubernetes delays repeated restarts
            - --process=cat /run/nginx/nginx.pid
            - --check=http://127.0.0.1:8080/
          env:
            - {name: KVORUM_LOGIN, value: "pods:/var/run/kvorum/jwt"}
            - {name: KVORUM_COPY_DIR, value: /run/nginx/copy}
          startupProbe: # nginx starts when its files exist
            exec: {command: [test, -e, /run/nginx/current]}
            periodSeconds: 1
            failureThreshold: 120
          lifecycle:
            preStop: # Kubernetes stops nginx first, which would look like a failure
              exec: {command: [sh, -c, "kill -USR1 $(cat /run/nginx/sidecar.pid)"]}
          resources:
            requests: {cpu: 10m, memory: 40Mi}
            limits: {memory: 128Mi}
          securityContext: &restricted
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: files, mountPath: /run/nginx}
            - {name: login, mountPath: /var/run/kvorum}
      containers:
        - name: nginx
          image: nginx:stable
          command: [nginx, -e, stderr, -c, /run/nginx/current/nginx.conf, -g, "daemon off;"]
          readinessProbe:
            httpGet: {path: /, port: 8080}
            periodSeconds: 2
          securityContext: *restricted
          volumeMounts:
            - {name: files, mountPath: /run/nginx}
            - {name: tmp, mountPath: /tmp}
      volumes:
        - {name: files, emptyDir: {}}
        - {name: tmp, emptyDir: {}}
        - name: login
          projected:
            sources:
              - serviceAccountToken: {path: jwt, audience: kvorum, expirationSeconds: 600}
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: nginx
