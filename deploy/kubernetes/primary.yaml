# A database on the nodes of everpage.yaml: one pod runs the primary, and the other is its spare. Neither has a persistent
# volume. Edit the line that is marked CHANGE; docs/containers.md has the commands that create the Secret.
apiVersion: v1
kind: Service
metadata:
  name: db # leads to the primary, since only its pod is ready
  labels: {app: db}
spec:
  selector: {app: db}
  ports:
    - {name: sql, port: 5432}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: db
  labels: {app: db}
spec:
  replicas: 2
  # An update replaces both pods at once, and waits for none: the spare is never ready, and the pod of a lost machine
  # never ends, which Recreate would wait for. "kubectl rollout status" does not return either.
  strategy:
    type: RollingUpdate
    rollingUpdate: {maxUnavailable: 100%, maxSurge: 0}
  progressDeadlineSeconds: 2147483647
  selector:
    matchLabels: {app: db}
  template:
    metadata:
      labels: {app: db}
    spec:
      terminationGracePeriodSeconds: 300
      automountServiceAccountToken: false
      enableServiceLinks: false # their variables would begin with EVERPAGE_, and be read as settings
      tolerations: # replace the pod of a lost machine soon, so that there is a spare again
        - {key: node.kubernetes.io/unreachable, operator: Exists, effect: NoExecute, tolerationSeconds: 10}
        - {key: node.kubernetes.io/not-ready, operator: Exists, effect: NoExecute, tolerationSeconds: 10}
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: {app: db}
      containers:
        - name: db
          image: everpage:postgres # CHANGE: the target postgres of deploy/Dockerfile
          imagePullPolicy: IfNotPresent
          args:
            - primary
            - /var/lib/everpage-primary
            - --disk=1GB
            - --create
            - --password-file=/etc/everpage/postgres.secret
            - --advertise=$(POD_IP):5432 # in brackets for IPv6
            - --alias=db,db.$(NAMESPACE),db.$(NAMESPACE).svc # the Service's names, for the server's certificate
            - --http=:8008
            - --server=everpage-0.everpage:5430,everpage-1.everpage:5430,everpage-2.everpage:5430
            - --token-file=/etc/everpage/primary.secret
          env:
            - name: POD_IP
              valueFrom:
                fieldRef: {fieldPath: status.podIP}
            - name: NAMESPACE
              valueFrom:
                fieldRef: {fieldPath: metadata.namespace}
          ports:
            - {name: sql, containerPort: 5432}
            - {name: http, containerPort: 8008} # also has /metrics
          readinessProbe: # a Service leads to all ready pods, and /readiness would pass for the spare too
            httpGet: {path: /primary, port: http}
            periodSeconds: 1
            timeoutSeconds: 3
          livenessProbe: # it passes while the command waits for the nodes, which a restart would not bring back
            httpGet: {path: /liveness, port: http}
            periodSeconds: 10
            timeoutSeconds: 10
            failureThreshold: 6
          resources:
            requests: {cpu: 250m, memory: 1Gi}
          securityContext: # a mount requires /dev/fuse and SYS_ADMIN, which the baseline Pod Security Standard forbids
            runAsUser: 0
            privileged: true
          volumeMounts:
            - {name: cache, mountPath: /var/lib/everpage-primary}
            - {name: shm, mountPath: /dev/shm}
            - {name: secrets, mountPath: /etc/everpage, readOnly: true}
      volumes:
        - {name: cache, emptyDir: {}} # without a sizeLimit, because it may exceed --disk while the object store is away
        - {name: shm, emptyDir: {medium: Memory}}
        - name: secrets
          secret: {secretName: db, defaultMode: 0400}
