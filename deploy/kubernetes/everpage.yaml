# A cluster of Everpage nodes, each with the SQL endpoint and the console. The first node makes the cluster, and the others
# join it. Edit the three lines that are marked CHANGE; docs/containers.md has the commands that create the Secrets.
apiVersion: v1
kind: Service
metadata:
  name: everpage # gives each node its name: everpage-0.everpage
  labels: {app: everpage}
spec:
  clusterIP: None
  publishNotReadyAddresses: true # nodes need each other to become ready
  selector: {app: everpage}
  ports:
    - {name: grpc, port: 5430}
    - {name: raft, port: 5431}
    - {name: gossip, port: 5481}
    - {name: gossip-udp, port: 5481, protocol: UDP}
    - {name: http, port: 5480}
---
apiVersion: v1
kind: Service
metadata:
  name: everpage-sql # branches, and SQL on the past, through any pod that is ready
  labels: {app: everpage}
spec:
  clusterIP: None
  selector: {app: everpage}
  ports:
    - {name: sql, port: 5433}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: everpage
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app: everpage}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: everpage
  labels: {app: everpage}
spec:
  serviceName: everpage # without replicas: the number that "kubectl scale" set stays when this file is applied again
  podManagementPolicy: Parallel # the first node may be the one that can't start
  selector:
    matchLabels: {app: everpage}
  template:
    metadata:
      labels: {app: everpage}
    spec:
      terminationGracePeriodSeconds: 60
      automountServiceAccountToken: false
      enableServiceLinks: false # their variables would begin with EVERPAGE_, and be read as settings
      securityContext:
        runAsUser: 0 # so that copies can run as postgres, which cannot read the node's files or the Secrets
        seccompProfile: {type: RuntimeDefault}
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: {app: everpage}
      containers:
        - name: everpage
          image: everpage:postgres # CHANGE: the target postgres of deploy/Dockerfile, built on your primary's image
          imagePullPolicy: IfNotPresent
          args:
            - serve
            - --data=/var/lib/everpage
            - --node=node$(POD_INDEX)
            - --listen=0.0.0.0:5430
            - --http=0.0.0.0:5480
            # Only this name is in the pod's own /etc/hosts. DNS may still have the address of the pod that was here before.
            - --advertise=$(POD_NAME).everpage.$(POD_NAMESPACE).svc.cluster.local
            - --token-file=/etc/everpage/token # read when a node joins
            - --attach-primary=postgresql://replicator@db.example/postgres # CHANGE
            - --attach-password-file=/etc/everpage-credentials/replicator.secret
            - --attach-retention=7d
            - --store=s3://backups/everpage?endpoint=https://s3.example # CHANGE
            - --store-credentials-file=/etc/everpage-credentials/store.secret
            - --prove-every=1d
            - --verify-every=7d
            - --sql=0.0.0.0:5433
            - --sql-advertise=$(POD_NAME).everpage.$(POD_NAMESPACE).svc.cluster.local:5433
            - --sql-host=everpage-sql.$(POD_NAMESPACE).svc
            - --console-listen=127.0.0.1:8430 # kubectl port-forward reaches it, and other pods do not
          env:
            - {name: EVERPAGE_ACCEPT_RISK, value: "no-sandbox,no-fuse"} # so that doctor does not warn of the default privileges
            - name: POD_NAME
              valueFrom:
                fieldRef: {fieldPath: metadata.name}
            - name: POD_NAMESPACE
              valueFrom:
                fieldRef: {fieldPath: metadata.namespace}
            - name: POD_INDEX # Kubernetes 1.28 and later
              valueFrom:
                fieldRef: {fieldPath: "metadata.labels['apps.kubernetes.io/pod-index']"}
            - name: EVERPAGE_JOIN # a node that is a member already doesn't need it
              valueFrom:
                configMapKeyRef: {name: everpage, key: join, optional: true}
            - name: EVERPAGE_ENDPOINT # for the connection strings of branches
              value: everpage-sql.$(POD_NAMESPACE).svc:5433
          ports:
            - {name: sql, containerPort: 5433}
            - {name: grpc, containerPort: 5430}
            - {name: raft, containerPort: 5431}
            - {name: gossip, containerPort: 5481}
            - {name: gossip-udp, containerPort: 5481, protocol: UDP}
            - {name: http, containerPort: 5480}
          startupProbe: # a node that recovers from the object store answers when it is done
            httpGet: {path: /livez, port: http}
            periodSeconds: 5
            failureThreshold: 8640
          livenessProbe: # not /healthz: a restart doesn't bring back a primary, and the node still answers reads
            httpGet: {path: /livez, port: http}
            timeoutSeconds: 10
            periodSeconds: 20
          readinessProbe:
            httpGet: {path: /readyz, port: http}
            timeoutSeconds: 5
          resources:
            requests: {cpu: "1", memory: 1Gi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL], add: [CHOWN, DAC_OVERRIDE, FOWNER, KILL, SETGID, SETUID]}
          volumeMounts:
            - {name: data, mountPath: /var/lib/everpage}
            - {name: copies, mountPath: /var/lib/everpage-clones}
            - {name: tmp, mountPath: /tmp}
            - {name: credentials, mountPath: /etc/everpage-credentials, readOnly: true}
            - {name: token, mountPath: /etc/everpage, readOnly: true}
      volumes:
        - {name: tmp, emptyDir: {}}
        - name: token
          secret: {secretName: everpage, optional: true, defaultMode: 0400}
        - name: credentials
          secret: {secretName: everpage-credentials, defaultMode: 0400}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests:
            storage: 100Gi
    - metadata:
        name: copies # each clone, awake branch and running proof takes the size of all databases
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests:
            storage: 100Gi
