# Three pods of nginx with a native sidecar (Kubernetes 1.29 or later). docs/guides/sidecar-recipes.md explains them.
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
          image: kvorum:5.0.0
          restartPolicy: Always
          args:
            - sidecar
            - --http-addr=kvorum:8500
            - --prefix=edge/nginx/
            - --dir=/run/nginx
            # A signal can't report failure, so wait for the new worker that a successful reload starts.
            - |
              --reload=
              until master=$(cat /run/nginx/nginx.pid) && kill -0 $master; do sleep 1; done
              workers() { grep -lsx "PPid:.$master" /proc/[0-9]*/status; }
              old=$(workers)
              kill -HUP $master
              until workers | grep -qvxF "$old"; do sleep 0.2; done
            - --start-period=60 # time for Kubernetes to pull the image and start nginx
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
          lifecycle:
            preStop: # keep serving until the Service stops routing requests to this pod
              exec: {command: [sleep, "10"]}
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
---
apiVersion: v1
kind: Service
metadata:
  name: nginx
spec:
  selector: {app: nginx}
  ports:
    - {name: http, port: 8080}
