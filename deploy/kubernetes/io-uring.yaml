# A patch that allows io_uring; kustomization.yaml turns it on. Every host needs:
#
# - docker/seccomp.json, installed as /var/lib/kubelet/seccomp/tercet.json.
# - 8 MiB of locked memory. Pods inherit that limit from LimitMEMLOCK= in the container runtime's systemd unit.
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: tercet
spec:
  template:
    spec:
      securityContext:
        seccompProfile: { type: Localhost, localhostProfile: tercet.json }
