# Three nodes, for Kubernetes 1.31 or newer. See docs/operate/deploy.md.
#
#   deploy/kubernetes/install.sh        # creates the ConfigMap and Secret tercet-security, then applies this file
#   deploy/kubernetes/rollout.sh        # after every later change

# Gives each pod its name, for nodes and clients alike.
apiVersion: v1
kind: Service
metadata:
  name: tercet-nodes
spec:
  clusterIP: None
  # No founder is ready before it has found the others.
  publishNotReadyAddresses: true
  selector: { app.kubernetes.io/name: tercet }
  ports:
    - { name: wire, port: 7400 }
---
# Some node that is ready: where clients begin, and HTTP.
apiVersion: v1
kind: Service
metadata:
  name: tercet
spec:
  selector: { app.kubernetes.io/name: tercet }
  ports:
    - { name: wire, port: 7400 }
    - { name: http, port: 7480 }
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: tercet
data:
  tercet.toml: |
    # As many as the container asks for.
    cores = 2
    # Pods share a machine's CPUs, unless its kubelet gives out whole ones.
    pin = "none"
    # Decided at the birth: enough for nine such nodes.
    shards = 18
    log-format = "json"
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: tercet
spec:
  # A shard has three voters, however many nodes there are.
  maxUnavailable: 1
  selector:
    matchLabels: { app.kubernetes.io/name: tercet }
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: tercet
spec:
  serviceName: tercet-nodes
  replicas: 3
  # A pod's number is its node's id.
  ordinals: { start: 1 }
  # No pod is ready without a majority, so OrderedReady would never get past the first pod.
  podManagementPolicy: Parallel
  # With Parallel, RollingUpdate deletes tercet-3 even while tercet-1 is down, and it ignores the disruption budget.
  # rollout.sh replaces the pods instead. The null clears the default of a StatefulSet that used RollingUpdate.
  updateStrategy: { type: OnDelete, rollingUpdate: null }
  # The others may know its old address for as long as the cluster's DNS keeps an answer.
  minReadySeconds: 30
  selector:
    matchLabels: { app.kubernetes.io/name: tercet }
  template:
    metadata:
      labels: { app.kubernetes.io/name: tercet }
    spec:
      automountServiceAccountToken: false
      # They would be named TERCET_*, as settings are.
      enableServiceLinks: false
      terminationGracePeriodSeconds: 30
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: { app.kubernetes.io/name: tercet }
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: { type: RuntimeDefault }
      containers:
        - name: tercet
          image: tercet:latest
          imagePullPolicy: IfNotPresent
          # The security mode, from install.sh. No pod starts without it, so a new cluster is never open by accident.
          envFrom:
            - configMapRef: { name: tercet-security }
          env:
            - name: NAMESPACE
              valueFrom: { fieldRef: { fieldPath: metadata.namespace } }
            - name: DOMAIN
              value: tercet-nodes.$(NAMESPACE).svc
            - name: TERCET_NODE
              valueFrom:
                fieldRef:
                  fieldPath: metadata.labels['apps.kubernetes.io/pod-index']
            - name: TERCET_ADVERTISE
              value: tercet-$(TERCET_NODE).$(DOMAIN):7400
            # The founders, and the node itself: a fourth pod waits to be added.
            - name: TERCET_PEERS
              value: 1=tercet-1.$(DOMAIN):7400,2=tercet-2.$(DOMAIN):7400,3=tercet-3.$(DOMAIN):7400,$(TERCET_NODE)=$(TERCET_ADVERTISE)
          ports:
            - { name: wire, containerPort: 7400 }
            - { name: http, containerPort: 7480 }
          # It answers from the first moment, also while journals are read: no startup probe is needed.
          livenessProbe:
            httpGet: { path: /livez, port: http }
            timeoutSeconds: 5
          readinessProbe:
            httpGet: { path: /readyz, port: http }
            periodSeconds: 2
            timeoutSeconds: 2
          lifecycle:
            # The service stops sending anybody here. Then comes SIGTERM, and the node hands every group over.
            preStop: { sleep: { seconds: 5 } }
          resources:
            # No limit of CPU time: a leader that is throttled looks dead.
            requests: { cpu: "2", memory: 4Gi }
            limits: { memory: 4Gi }
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: [ALL] }
          volumeMounts:
            - { name: data, mountPath: /var/lib/tercet }
            - { name: settings, mountPath: /etc/tercet, readOnly: true }
            - { name: security, mountPath: /etc/tercet-security, readOnly: true }
      volumes:
        - name: settings
          configMap: { name: tercet }
        # An open cluster has none. 288 is the mode 0440.
        - name: security
          secret: { secretName: tercet-security, optional: true, defaultMode: 288 }
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: { storage: 20Gi }
