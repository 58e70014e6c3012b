# Restores a backup into a new volume for the pod tercet-1. docs/operate/backup.md gives the steps.
# The claim and the image must match those in tercet.yaml.
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: data-tercet-1
  labels: { app.kubernetes.io/name: tercet }
spec:
  accessModes: [ReadWriteOnce]
  resources:
    requests: { storage: 20Gi }
---
apiVersion: v1
kind: Pod
metadata:
  name: tercet-restore
spec:
  restartPolicy: Never
  automountServiceAccountToken: false
  enableServiceLinks: false
  securityContext:
    runAsNonRoot: true
    runAsUser: 10001
    runAsGroup: 10001
    fsGroup: 10001
    seccompProfile: { type: RuntimeDefault }
  initContainers:
    # kubectl cp needs tar, which Tercet's image does not contain.
    - name: upload
      image: busybox:1.36
      command: [sh, -c, "until [ -e /backup/complete ]; do sleep 1; done"]
      securityContext: &restricted
        allowPrivilegeEscalation: false
        readOnlyRootFilesystem: true
        capabilities: { drop: [ALL] }
      volumeMounts:
        - { name: backup, mountPath: /backup }
  containers:
    - name: restore
      image: tercet:latest
      imagePullPolicy: IfNotPresent
      args: [restore, /backup/tercet.backup]
      env:
        - name: NAMESPACE
          valueFrom: { fieldRef: { fieldPath: metadata.namespace } }
        - name: TERCET_ADVERTISE
          value: tercet-1.tercet-nodes.$(NAMESPACE).svc:7400
      resources:
        requests: { memory: 4Gi }
        limits: { memory: 4Gi }
      securityContext: *restricted
      volumeMounts:
        - { name: backup, mountPath: /backup, readOnly: true }
        - { name: data, mountPath: /var/lib/tercet }
        - { name: settings, mountPath: /etc/tercet, readOnly: true }
  volumes:
    - { name: backup, emptyDir: {} }
    - { name: data, persistentVolumeClaim: { claimName: data-tercet-1 } }
    - { name: settings, configMap: { name: tercet } }
