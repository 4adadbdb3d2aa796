# Three replicas of a Node.js server with the kvorum sidecar. See docs/guides/kubernetes.md.
apiVersion: v1
kind: ServiceAccount
metadata:
  name: storefront
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: storefront
spec:
  replicas: 3
  strategy:
    rollingUpdate: {maxUnavailable: 0} # keep the old pods if new ones can't reach kvorum
  selector:
    matchLabels: {app: storefront}
  template:
    metadata:
      labels: {app: storefront}
    spec:
      serviceAccountName: storefront
      automountServiceAccountToken: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001 # one user for both containers, because the sidecar's files are private
        seccompProfile: {type: RuntimeDefault}
      initContainers:
        - name: sidecar
          image: kvorum:5.0.0
          restartPolicy: Always # a native sidecar, which starts before the app and keeps running
          args:
            - sidecar
            - --prefix=storefront/prod/
            - --dir=/run/config
            - --validate=python3 -I -m json.tool config.json /dev/null
            - --check=http://127.0.0.1:8080/health
            - --process=cat /run/app/start-id
            - --start-period=60
          env:
            - {name: KVORUM_HTTP_ADDR, value: "kvorum:8500"}
            - {name: KVORUM_LOGIN, value: "pods:/var/run/kvorum/jwt"}
            - {name: KVORUM_COPY_DIR, value: /data/cache}
          startupProbe: # don't start the app until its configuration exists
            exec: {command: [test, -e, /run/config/current/config.json]}
            periodSeconds: 1
            failureThreshold: 120
          lifecycle:
            preStop: # leave rollouts first, so that the app's shutdown doesn't count as a crash
              exec: {command: [sh, -c, "kill -USR1 $(cat /run/config/sidecar.pid)"]}
          resources:
            requests: {cpu: 10m, memory: 40Mi}
            limits: {memory: 128Mi}
          securityContext: &restricted
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: config, mountPath: /run/config}
            - {name: app-state, mountPath: /run/app, readOnly: true}
            - {name: cache, mountPath: /data}
            - {name: login, mountPath: /var/run/kvorum}
      containers:
        - name: app
          image: node:24-slim
          command: [node, /app/server.mjs]
          env:
            - {name: CONFIG_FILE, value: /run/config/current/config.json}
            - {name: START_ID_FILE, value: /run/app/start-id}
          ports:
            - {name: http, containerPort: 8080}
          readinessProbe: # not /health, because a pod can still serve after a failed reload
            httpGet: {path: /, port: http}
            periodSeconds: 2
          resources:
            requests: {cpu: 50m, memory: 64Mi}
            limits: {memory: 256Mi}
          securityContext: *restricted
          volumeMounts:
            - {name: code, mountPath: /app}
            - {name: config, mountPath: /run/config, readOnly: true}
            - {name: app-state, mountPath: /run/app}
      volumes:
        - {name: code, configMap: {name: storefront-code}}
        - {name: config, emptyDir: {}}
        - {name: app-state, emptyDir: {}}
        - {name: cache, emptyDir: {}}
        - name: login
          projected:
            sources:
              - serviceAccountToken: {path: jwt, audience: kvorum, expirationSeconds: 600}
---
apiVersion: v1
kind: Service
metadata:
  name: storefront
spec:
  selector: {app: storefront}
  ports:
    - {name: http, port: 8080, targetPort: http}
