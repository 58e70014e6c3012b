apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources: [tercet.yaml]
patches:
# Uncomment this line to use io_uring, once every host is prepared as io-uring.yaml describes.
#- path: io-uring.yaml
# Uncomment this line to serve Redis clients, in the single layout.
#- path: redis.yaml
