apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources: [tercet.yaml]
# Uncomment this line to use io_uring, once every host is prepared as io-uring.yaml describes.
#patches: [{ path: io-uring.yaml }]
